package sp

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// This file implements sending for roles other than Requester and Pusher: either to all connections, or to the next one
// with queue space.

// countUnsent counts the unwritten messages of a closed connection, at most once. It is called both when the
// connection closes and when Shutdown times out.
func (s *Socket) countUnsent(l *link) {
	s.countLost(&s.mu, func() (messages, bytes int) {
		if l.unsentCounted {
			return 0, 0
		}
		l.unsentCounted = true
		return l.out.Pending()
	})
}

// countLost counts and logs the messages that the callback removes. It holds mu until the counters are updated, so that
// Shutdown sees the total even if a closing connection removed the messages.
func (s *Socket) countLost(mu *sync.Mutex, take func() (messages, bytes int)) {
	mu.Lock()
	messages, bytes := take()
	s.stats.sendLost.Add(uint64(messages))
	s.stats.sendLostBytes.Add(uint64(bytes))
	mu.Unlock()
	if messages > 0 {
		s.log.Warn("sp: messages lost, they were queued and not written", "to", s.label(), "messages", messages, "bytes", bytes)
	}
}

func (s *Socket) loseAll(mu *sync.Mutex, kept *[][]byte) {
	s.countLost(mu, func() (messages, bytes int) {
		messages, bytes, *kept = len(*kept), stream.SizeOf(*kept), nil
		return messages, bytes
	})
}

func (s *Socket) shutdownSender(ctx context.Context) error {
	messages, bytes := s.stats.sendLost.Load(), s.stats.sendLostBytes.Load()
	err := s.shutdownLinks(ctx)
	for _, l := range s.snapshot() { // connections remain only if ctx is done
		s.countUnsent(l)
	}
	if s.role.loseKept != nil {
		s.role.loseKept()
	}
	messages, bytes = s.stats.sendLost.Load()-messages, s.stats.sendLostBytes.Load()-bytes
	if messages == 0 {
		return err
	}
	cause := ErrConnectionLost
	if err != nil {
		cause = await.Cause(ctx)
	}
	return &DrainError{URL: s.label(), Messages: messages, Bytes: bytes, Err: cause}
}

func (s *Socket) publish(op string, head []byte, parts [][]byte) error {
	err := s.checkSend(parts)
	if err == nil {
		s.sendAll(nil, head, parts...)
	}
	return s.wrapCall(op, err)
}

// sendAll queues a message on every connection that has space, except the given one. The caller may reuse parts
// afterward.
func (s *Socket) sendAll(but *link, head []byte, parts ...[]byte) {
	links, hasPeer, u := s.snapshot(), false, stream.Streaming
	if len(links) > 1 {
		u = stream.Background // so that one peer's system call does not delay the others
	}
	for _, l := range links {
		if l == but || l.retired.Load() {
			continue
		}
		if !hasPeer {
			hasPeer = true
			parts = immutable(parts)
		}
		if ok, err := l.out.Offer(u, head, parts...); !ok && err == nil {
			s.skip(l)
		}
	}
	if !hasPeer && but == nil {
		s.stats.unheard.Add(1)
	}
}

// sendOne queues a message on the next connection, round-robin, that has space. It waits for one if necessary, and
// returns false if either channel is closed first. The parts must never be modified; see immutable.
func (s *Socket) sendOne(gone, over <-chan struct{}, head []byte, parts ...[]byte) bool {
	for !s.offerOne(head, parts) {
		changed := s.changed.Next()
		if s.offerOne(head, parts) {
			return true
		}
		select {
		case <-changed:
		case <-gone:
			return false
		case <-over:
			return false
		}
	}
	return true
}

func (s *Socket) offerOne(head []byte, parts [][]byte) bool {
	links := s.snapshot()
	first := int(s.roundRobin.Add(1) % uint64(max(len(links), 1)))
	for i := range links {
		l := links[(first+i)%len(links)]
		if l.retired.Load() {
			continue
		}
		if ok, _ := l.out.Offer(stream.Streaming, head, parts...); ok {
			return true
		}
	}
	return false
}

func (s *Socket) skip(l *link) {
	l.skipped.Add(1)
	s.stats.skipped.Add(1)
	s.log.Warn("sp: message not sent to a slow peer, its queue is full", "peer", l.remote)
}

func (s *Socket) checkSend(parts [][]byte) error {
	if err := s.stats.checkSize(stream.SizeOf(parts), s.cfg.MaxMessage); err != nil {
		return err
	}
	if s.isDraining() {
		return notSent(ErrClosed)
	}
	return nil
}

// immutable returns parts that are safe to queue. It copies the large ones once, for all connections; the writer
// copies small ones itself.
func immutable(parts [][]byte) [][]byte {
	if !slices.ContainsFunc(parts, isLarge) {
		return parts
	}
	parts = slices.Clone(parts)
	for i, p := range parts {
		if isLarge(p) {
			parts[i] = slices.Clone(p)
		}
	}
	return parts
}

func isLarge(part []byte) bool { return len(part) > stream.InPlace }

func (s *Socket) single() error {
	if len(s.snapshot()) > 0 {
		return errors.New("the pair socket already has a peer")
	}
	return nil
}

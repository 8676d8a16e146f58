package sp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// outlets are the connections over which a role sends.
type outlets struct {
	s    *Socket
	bell await.Bell // rung when there is a connection more, or room after there was none

	mu   sync.Mutex              // held to change the list
	list atomic.Pointer[[]*link] // never changed, only replaced
	kept *[][]byte               // nil, or under mu: what a Pair's last connection has not written
	turn atomic.Uint64           // of sendOne
}

func (o *outlets) links() []*link {
	if p := o.list.Load(); p != nil {
		return *p
	}
	return nil
}

// add includes l in further sends.
func (o *outlets) add(l *link) {
	l.out.OnRoom = o.bell.Ring
	o.mu.Lock()
	links := append(slices.Clone(o.links()), l)
	o.list.Store(&links)
	o.mu.Unlock()
	o.bell.Ring()
}

// remove excludes a finished connection and counts its unwritten messages.
func (o *outlets) remove(l *link) {
	o.countUnsent(l) // first: shutdown counts only the connections still listed
	o.forget(l)
}

func (o *outlets) forget(l *link) {
	o.mu.Lock()
	defer o.mu.Unlock()
	links := slices.DeleteFunc(slices.Clone(o.links()), func(have *link) bool { return have == l })
	o.list.Store(&links)
}

// countUnsent counts, once, the messages that an ended connection has not written.
func (o *outlets) countUnsent(l *link) {
	o.s.countLost(&o.mu, func() (messages, bytes int) {
		if l.unsentCounted.Swap(true) {
			return 0, 0
		}
		return l.out.Pending()
	})
}

// countLost counts and logs the messages that take removes. take runs under mu, so that
// shutdown sees the sum even when a connection's end has taken the messages first.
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

// loseAll is countLost for the messages that were kept for a connection that will not come.
func (s *Socket) loseAll(mu *sync.Mutex, kept *[][]byte) {
	s.countLost(mu, func() (messages, bytes int) {
		messages, bytes, *kept = len(*kept), stream.SizeOf(*kept), nil
		return messages, bytes
	})
}

// shutdown is Socket.Shutdown with a report of unwritten messages.
func (o *outlets) shutdown(ctx context.Context) error {
	messages, bytes := o.s.stats.sendLost.Load(), o.s.stats.sendLostBytes.Load()
	err := o.s.shutdownLinks(ctx)
	for _, l := range o.links() { // left over when ctx has ended
		o.countUnsent(l)
	}
	if o.kept != nil {
		o.s.loseAll(&o.mu, o.kept)
	}
	messages, bytes = o.s.stats.sendLost.Load()-messages, o.s.stats.sendLostBytes.Load()-bytes
	if messages == 0 {
		return err
	}
	cause := ErrConnectionLost
	if err != nil {
		cause = await.Cause(ctx)
	}
	return &DrainError{URL: o.s.label(), Messages: messages, Bytes: bytes, Err: cause}
}

// publish is a role's Send to all peers.
func (o *outlets) publish(op string, head []byte, parts [][]byte) error {
	err := o.s.checkSend(parts)
	if err == nil {
		o.sendAll(nil, head, parts...)
	}
	return o.s.wrapCall(op, err)
}

// sendAll queues a message for all connections that have room, but for one. The parts are
// the caller's again when it returns.
func (o *outlets) sendAll(but *link, head []byte, parts ...[]byte) {
	links, heard, u := o.links(), false, stream.Streaming
	if len(links) > 1 {
		u = stream.Background // so that one peer's system call does not delay the others
	}
	for _, l := range links {
		if l == but || l.retired.Load() {
			continue
		}
		if !heard {
			heard = true
			parts = constant(parts)
		}
		if ok, err := l.out.Offer(u, head, parts...); !ok && err == nil {
			o.skip(l)
		}
	}
	if !heard && but == nil {
		o.s.stats.unheard.Add(1)
	}
}

// sendOne queues a message for the next connection in turn that has room, and waits for
// one until either channel is closed; then it returns false. The parts must be constant.
func (o *outlets) sendOne(gone, over <-chan struct{}, head []byte, parts ...[]byte) bool {
	for !o.offerOne(head, parts) {
		heard := o.bell.Next()
		if o.offerOne(head, parts) {
			return true
		}
		select {
		case <-heard:
		case <-gone:
			return false
		case <-over:
			return false
		}
	}
	return true
}

// offerOne queues a message for the next connection that has room, if there is one.
func (o *outlets) offerOne(head []byte, parts [][]byte) bool {
	links := o.links()
	first := int(o.turn.Add(1) % uint64(max(len(links), 1)))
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

// skip counts a message that was not queued for a connection.
func (o *outlets) skip(l *link) {
	l.skipped.Add(1)
	o.s.stats.skipped.Add(1)
	o.s.log.Warn("sp: message not sent to a slow peer, its queue is full", "peer", l.remote)
}

// duplex makes the socket of a role that receives into in and sends over o.
func (o *outlets) duplex(r role, in *inbox, cfg Config) (_ *Socket, err error) {
	r.headerRoom, r.shutdown, r.onConnect = roles[r.info.SelfName].headerRoom, o.shutdown, o.add
	r.onFinished = func(l *link) {
		o.remove(l)
		in.ended(l)
	}
	o.s, err = newSocket(r, cfg)
	in.s = o.s
	return o.s, err
}

// checkSend rejects a message that is too large or too late.
func (s *Socket) checkSend(parts [][]byte) error {
	if err := s.stats.checkSize(stream.SizeOf(parts), s.cfg.MaxMessage); err != nil {
		return err
	}
	if s.isDraining() {
		return notSent(ErrClosed)
	}
	return nil
}

// constant returns parts that the caller will not change: large ones are copied, once
// for all connections.
func constant(parts [][]byte) [][]byte {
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

// single is role.full of a pair.
func (o *outlets) single() error {
	if len(o.links()) > 0 {
		return errors.New("the pair has a peer")
	}
	return nil
}

package underlay

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	drainQuiet = time.Second // a drain finishes after this long without data, in case the sender is frozen
	drainPoll  = drainQuiet / 20

	// drainLimit bounds a drain whose context has no deadline, since the receiver may be frozen.
	drainLimit = 30 * time.Second
)

const UndrainedWarning = "stopping before other nodes' pushes are relayed; a running sender resends them"

// PushSplices tracks the push connections that a node relays for other nodes. A sender that has exited cannot
// resend its pushes, so these connections must be drained before the node stops. The zero value is ready for
// concurrent use.
type PushSplices struct {
	mu       sync.Mutex
	draining bool
	open     map[*pushSplice]struct{}
}

type pushSplice struct {
	sender net.Conn
	steps  atomic.Uint64 // progress counter; odd while data from sender is being forwarded
	done   chan struct{}
}

func (s *pushSplice) Read(b []byte) (int, error) {
	s.steps.Add(s.steps.Load() % 2)
	n, err := s.sender.Read(b)
	if err == nil {
		s.steps.Add(1)
	}
	return n, err
}

// IsDraining reports whether Drain has been called. The node should then accept no further connection for pushes.
func (p *PushSplices) IsDraining() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.draining
}

// Splice relays a push connection like the function [Splice]. After Drain, it returns immediately.
func (p *PushSplices) Splice(sender, receiver net.Conn, copyBytes func(to io.Writer, from io.Reader) (int64, error)) {
	s := &pushSplice{sender: sender, done: make(chan struct{})}
	if !p.add(s) {
		return
	}
	defer p.remove(s)
	Splice(sender, receiver, func(to io.Writer, from io.Reader) (int64, error) {
		if from == io.Reader(sender) {
			from = s
		}
		return copyBytes(to, from)
	})
}

func (p *PushSplices) add(s *pushSplice) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.draining {
		return false
	}
	if p.open == nil {
		p.open = make(map[*pushSplice]struct{})
	}
	p.open[s] = struct{}{}
	return true
}

func (p *PushSplices) remove(s *pushSplice) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, s)
	close(s.done)
}

// Drain makes the senders reconnect elsewhere, and waits until the bytes that they have already written are relayed
// or ctx is done. It returns the number of connections with unrelayed bytes.
func (p *PushSplices) Drain(ctx context.Context) (unfinished int) {
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, drainLimit)
		defer cancel()
	}
	var drains sync.WaitGroup
	var unfinishedCount atomic.Int64
	p.mu.Lock()
	p.draining = true
	for s := range p.open {
		drains.Go(func() {
			if !s.drain(ctx) {
				unfinishedCount.Add(1)
			}
		})
	}
	p.mu.Unlock()
	drains.Wait()
	return int(unfinishedCount.Load())
}

func (s *pushSplice) drain(ctx context.Context) bool {
	// Senders treat a half-close as the end of the connection, and send further pushes on a new one.
	_ = CloseWrite(s.sender)
	last, since := s.steps.Load(), time.Now()
	for time.Since(since) < drainQuiet {
		select {
		case <-s.done:
			return true
		case <-ctx.Done():
			return s.steps.Load()%2 == 0
		case <-time.After(drainPoll):
		}
		if steps := s.steps.Load(); steps != last || steps%2 == 1 {
			last, since = steps, time.Now()
		}
	}
	return true
}

package sp

import (
	"context"
	"math"
	"sync"
	"sync/atomic"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/await"
)

// Mangos returns a mangos socket that reports pipe events for accepted connections. Messages and dialed
// connections do not pass through it. Do not close it. To use all of mangos' features, use a mangos socket
// with [RegisterTransport] instead.
//
// In a hook set with SetPipeEventHook, Pipe.GetOption returns the addresses and the TLS state, and Pipe.Close closes
// the connection. During PipeEventAttaching, Pipe.Close rejects a TCP or TLS peer before any message is read. On other
// transports, that call deadlocks the listener inside mangos. Set the hook before calling Listen to see every peer.
// [Socket.Close] does not wait for the hook to return.
func (s *Socket) Mangos() mangos.Socket {
	h, earlier := &hookSocket{Socket: s.foreign.Socket, s: s}, s.snapshot()
	if s.hooked.CompareAndSwap(nil, h) {
		for _, l := range earlier {
			if p := h.mirror(l.pipe); p != nil {
				go h.reportEnd(p)
			}
		}
	}
	return s.hooked.Load()
}

func (s *Socket) accept(tp *pipe) {
	if h := s.hooked.Load(); h != nil {
		if p := h.mirror(tp); p != nil {
			h.attach(p)
			return
		}
	}
	_, _ = s.add(tp, nil)
}

// hookSocket wraps a Socket's internal mangos socket, so that its pipe event hook also gets events for TCP and TLS
// connections.
type hookSocket struct {
	mangos.Socket
	s    *Socket
	mu   sync.Mutex
	hook mangos.PipeEventHook
}

func (h *hookSocket) SetPipeEventHook(hook mangos.PipeEventHook) mangos.PipeEventHook {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hook = hook
	return h.Socket.SetPipeEventHook(hook)
}

func (h *hookSocket) report(e mangos.PipeEvent, p *hookPipe) {
	h.mu.Lock()
	hook := h.hook
	h.mu.Unlock()
	if hook != nil {
		hook(e, p)
	}
}

func (h *hookSocket) reportEnd(p *hookPipe) {
	<-p.closed
	h.report(mangos.PipeEventDetached, p)
}

// mirror wraps tp as a mangos.Pipe. It returns nil unless a TCP or TLS listener accepted tp.
func (h *hookSocket) mirror(tp *pipe) *hookPipe {
	h.s.mu.Lock()
	defer h.s.mu.Unlock()
	for _, l := range h.s.listeners {
		if l.set != tp.set || l.foreign {
			continue
		}
		if l.hooked == nil {
			l.hooked = &hookListener{s: h.s, l: l}
		}
		return &hookPipe{mangosPipe: mangosPipe{tp}, at: l.hooked, id: hookPipes.Add(1)%math.MaxInt32 + 1}
	}
	return nil
}

// attach adds p to the socket unless the hook closes p. The hook runs in a separate goroutine, because it may close the
// listener, and closing waits for attach.
func (h *hookSocket) attach(p *hookPipe) {
	asked, added := make(chan struct{}), make(chan bool, 1)
	go func() { // exits when p is closed
		p.at.attaching.Lock()
		h.report(mangos.PipeEventAttaching, p)
		close(asked)
		if !<-added {
			p.at.attaching.Unlock()
			return
		}
		h.report(mangos.PipeEventAttached, p)
		p.at.attaching.Unlock()
		h.reportEnd(p)
	}()
	if !h.s.role.finishesHandshakes {
		added <- h.addWhenAsked(p.at.l.ctx, p, asked)
		return
	}
	h.s.countFinishing(1)
	h.s.wg.Go(func() {
		defer h.s.countFinishing(-1)
		ctx, cancel := h.s.lingerAfter(p.at.l.ctx, lingerTime)
		defer cancel()
		isAdded := h.addWhenAsked(ctx, p, asked)
		if !isAdded && ctx.Err() != nil {
			h.s.reportUnread(p.remote, "the pipe event hook did not return in time")
		}
		added <- isAdded
	})
}

func (h *hookSocket) addWhenAsked(ctx context.Context, p *hookPipe, asked <-chan struct{}) bool {
	select {
	case <-asked:
	case <-ctx.Done():
		_ = p.Close()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	err := ErrClosed
	if !await.IsClosed(p.closed) {
		_, err = h.s.add(p.pipe, nil)
	}
	return err == nil
}

// hookPipes generates pipe IDs, which in mangos are nonzero and have 31 bits.
var hookPipes atomic.Uint32

type hookPipe struct {
	mangosPipe
	at *hookListener
	id uint32
	mu sync.Mutex // serializes Close and Socket.add
}

func (p *hookPipe) ID() uint32                { return p.id }
func (p *hookPipe) Address() string           { return p.at.Address() }
func (p *hookPipe) Listener() mangos.Listener { return p.at }
func (*hookPipe) Dialer() mangos.Dialer       { return nil }

func (p *hookPipe) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pipe.Close()
}

type hookListener struct {
	s         *Socket
	l         *listener
	attaching sync.Mutex // attaches one pipe at a time, as mangos does
}

func (l *hookListener) Address() string           { return l.l.url }
func (l *hookListener) Close() error              { return l.s.Unlisten(l.l.url) }
func (*hookListener) Listen() error               { return mangos.ErrAddrInUse }
func (*hookListener) SetOption(string, any) error { return mangos.ErrBadOption }

func (l *hookListener) GetOption(name string) (any, error) {
	if name == OptionStats {
		return l.s.Stats(), nil
	}
	set := l.l.set
	o := options{secure: set.TLS != nil, cfg: set.Config, maxRecv: set.maxFrame}
	o.active.Store(l.l)
	return o.GetOption(name)
}

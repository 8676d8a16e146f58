package link

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	idleTime = 20 * time.Second // how long an unused link stays open
	maxReply = 4 << 20          // bytes
)

var errClosed = errors.New("the connection was closed")

// Pool holds a node's outgoing links, and opens them on demand. It is safe for concurrent use.
type Pool struct {
	ctx   context.Context
	spawn func(func()) bool

	mu    sync.Mutex
	links map[string]*outgoing
}

// NewPool returns a pool whose links close when ctx is done. spawn starts their goroutines, unless it returns false.
func NewPool(ctx context.Context, spawn func(func()) bool) *Pool {
	return &Pool{ctx: ctx, spawn: spawn, links: make(map[string]*outgoing)}
}

// A DialFunc opens a link, up to and including its welcome.
type DialFunc func(ctx context.Context) (*control.Conn, error)

type outgoing struct {
	ctx    context.Context // canceled when the link has failed or is idle, with the reason as its cause
	cancel context.CancelCauseFunc
	ready  chan struct{} // closed when conn is set
	conn   *control.Conn
	window *await.ByteSemaphore
	queue  sendQueue

	// Pool.mu guards this block.
	users int
	idle  *time.Timer

	mu     sync.Mutex
	lastID uint64
	calls  map[uint64]call // the unanswered calls, including canceled ones
}

type call struct {
	cost  int
	reply chan wire.CallPart
}

// Call sends request over the link with the given key, and waits for the reply. The caller must never modify request.
// The error lacks only the name of the node.
func (p *Pool) Call(ctx context.Context, key string, dial DialFunc, request []byte) ([]byte, *wiring.GossipCallError) {
	l := p.acquire(key, dial)
	defer p.release(l)
	select {
	case <-l.ready:
	case <-l.ctx.Done():
	case <-ctx.Done():
	}
	cost := len(request) + callCost
	if l.cause(ctx) != nil || !l.window.Acquire(cost, ctx.Done(), l.ctx.Done()) {
		return nil, &wiring.GossipCallError{Outcome: wiring.NotDelivered, Err: l.cause(ctx)}
	}
	m := &message{Tag: timeoutOf(ctx), Body: request}
	replied := make(chan wire.CallPart, 1)
	l.mu.Lock()
	l.lastID++
	m.ID = l.lastID
	l.calls[m.ID] = call{cost, replied}
	l.mu.Unlock()
	l.queue.add(m, l.conn)

	select {
	case reply := <-replied:
		return resultOf(reply)
	case <-l.ctx.Done():
	case <-ctx.Done():
	}
	switch {
	case len(replied) > 0:
		return resultOf(<-replied)
	case l.queue.withdraw(m):
		l.finish(wire.CallPart{ID: m.ID})
		return nil, &wiring.GossipCallError{Outcome: wiring.NotDelivered, Err: l.cause(ctx)}
	}
	l.conn.Send(wire.FrameCancel, wire.CallPart{ID: m.ID}.Head())
	return nil, &wiring.GossipCallError{Outcome: wiring.Unknown, Err: l.cause(ctx)}
}

func (l *outgoing) cause(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return context.Cause(l.ctx)
}

func timeoutOf(ctx context.Context) (milliseconds uint32) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return uint32(min(max(time.Until(deadline).Milliseconds()+1, 1), math.MaxUint32))
}

func resultOf(reply wire.CallPart) ([]byte, *wiring.GossipCallError) {
	status := wirefmt.Status(reply.Tag)
	if status == wirefmt.StatusOK {
		return reply.Body, nil
	}
	text := string(reply.Body[:min(len(reply.Body), wirefmt.MaxText)])
	failure := &wiring.GossipCallError{Outcome: wiring.NotDelivered, Err: fmt.Errorf("%v: %q", status, text), Status: uint8(status), Text: text}
	switch status {
	case wirefmt.StatusHandlerError, wirefmt.StatusHandlerPanic:
		failure.Outcome = wiring.HandlerFailed
	case wirefmt.StatusTimeout, wirefmt.StatusForgotten:
		failure.Outcome = wiring.Unknown
	}
	return nil, failure
}

func (p *Pool) acquire(key string, dial DialFunc) *outgoing {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.links[key]
	if l == nil || l.ctx.Err() != nil {
		l = &outgoing{ready: make(chan struct{}), window: await.NewByteSemaphore(window), calls: make(map[uint64]call)}
		l.ctx, l.cancel = context.WithCancelCause(p.ctx)
		l.idle = time.AfterFunc(idleTime, func() { p.closeIfIdle(l) })
		p.links[key] = l
		if !p.spawn(func() { p.run(key, l, dial) }) {
			l.cancel(errClosed)
		}
	}
	l.users++
	return l
}

func (p *Pool) release(l *outgoing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.users--
	if l.users == 0 && l.ctx.Err() == nil {
		l.idle.Reset(idleTime)
	}
}

func (p *Pool) closeIfIdle(l *outgoing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.users == 0 {
		l.cancel(errClosed)
	}
}

func (p *Pool) run(key string, l *outgoing, dial DialFunc) {
	l.cancel(l.run(dial))
	p.mu.Lock()
	defer p.mu.Unlock()
	l.idle.Stop()
	if p.links[key] == l {
		delete(p.links, key)
	}
}

func (l *outgoing) run(dial DialFunc) (err error) {
	l.conn, err = dial(l.ctx)
	if err != nil {
		return err
	}
	defer context.AfterFunc(l.ctx, l.conn.Close)()
	close(l.ready)
	var replies assembler
	return l.conn.Run(control.Handler{
		Frame: func(kind byte, body []byte) error {
			if kind != wire.FrameCall && kind != wire.FrameCallPart {
				return nil
			}
			part, err := wire.ParseCallPart(body)
			if err != nil {
				return err
			}
			if size := len(replies.body); size > maxReply {
				return &codec.LimitError{What: "reply", Size: size, Limit: maxReply}
			}
			if reply, isWhole := replies.add(kind, part, l.conn); isWhole {
				l.finish(reply)
			}
			return nil
		},
		More: l.queue.appendFrames,
		Late: func() {},
	})
}

func (l *outgoing) finish(reply wire.CallPart) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c, ok := l.calls[reply.ID]; ok {
		delete(l.calls, reply.ID)
		l.window.Release(c.cost)
		c.reply <- reply
	}
}

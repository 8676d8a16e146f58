package unicast

import (
	"log/slog"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// acceptedInAll is how many times Config.QueueBytes the messages of all senders may
// have that are accepted and not yet handled.
const acceptedInAll = 4

// backlogs hold the messages whose callers do not wait for the handler: Accepted ones, or this node's
// pushes to itself. While a sender has any, one goroutine passes them to the handler in order.
type backlogs struct {
	m      *Messenger
	handle func(*pending)
	lose   func(from string, messages, bytes int) // reports those that Close leaves

	mu              sync.Mutex
	senders         map[string]*backlog
	messages, bytes int
	shrunk          await.Bell
}

// backlog is that of one sender.
type backlog struct {
	waiting []pending
	bytes   int
}

type pending struct {
	env     codec.Envelope
	in      *sp.Inbound // without the body; nil: from this node itself
	gate    *wait.Gate  // which it has entered, so that Shutdown waits for it
	arrived time.Time
}

func (p *pending) size() int {
	return len(p.env.Body) + headerBytes(p.env.Headers) + codec.EnvelopeOverhead
}

// add queues p, or fails with ErrClosed or ErrBusy. An empty backlog admits a message of any size.
// The caller holds mu.
func (x *backlogs) add(p pending) error {
	from, size, limit := p.env.From, p.size(), x.m.cfg.QueueBytes
	b := x.senders[from]
	if x.m.ctx.Err() != nil {
		return ErrClosed
	}
	if x.bytes > 0 && (x.bytes+size-1)/acceptedInAll >= limit || b != nil && b.bytes > 0 && b.bytes+size > limit {
		return ErrBusy
	}
	if b == nil {
		if b = new(backlog); !x.m.crew.Start(func() { x.work(from) }) {
			return ErrClosed
		}
		x.senders[from] = b
	}
	b.waiting, b.bytes = append(b.waiting, p), b.bytes+size
	x.messages, x.bytes = x.messages+1, x.bytes+size
	return nil
}

// next removes the oldest message of a sender. False ends its backlog.
func (x *backlogs) next(from string) (p pending, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	b := x.senders[from]
	if len(b.waiting) == 0 {
		delete(x.senders, from)
		return p, false
	}
	p, b.waiting[0] = b.waiting[0], pending{}
	b.waiting, b.bytes = b.waiting[1:], b.bytes-p.size()
	x.messages, x.bytes = x.messages-1, x.bytes-p.size()
	x.shrunk.Ring()
	return p, true
}

// work empties the backlog of a sender. If a handler ends the goroutine, another one takes over.
func (x *backlogs) work(from string) {
	p, more := x.next(from)
	defer func() {
		if !more {
			return
		}
		if p.gate.Leave(); !x.m.crew.Start(func() { x.work(from) }) {
			x.work(from) // after Close it runs no handler
		}
	}()
	lost, size := 0, 0
	for ; more; p, more = x.next(from) {
		if x.m.ctx.Err() == nil {
			x.handle(&p)
		} else {
			lost, size = lost+1, size+p.size()
		}
		p.gate.Leave()
	}
	if lost > 0 {
		x.lose(from, lost, size)
	}
}

func (x *backlogs) queued() (messages, bytes int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.messages, x.bytes
}

// accept queues an Accepted message. done is false if it belongs into an Inbox, which is a queue itself.
func (m *Messenger) accept(env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, done bool) {
	h, s, text := m.checkTopic(env, in)
	if s != codec.StatusOK {
		return m.countResult(env, s), text, true
	}
	if _, queues := h.(*Inbox); queues {
		return 0, "", false
	}
	p := pending{env: *env, gate: m.enterHandler(in), arrived: time.Now()}
	if p.gate == nil {
		return m.countResult(env, codec.StatusClosing), "", true
	}
	if p.env.Body = taken(in, env.Body); in != nil {
		p.in = &sp.Inbound{Remote: in.Remote, Peer: in.Peer}
	}
	m.accepted.mu.Lock()
	defer m.accepted.mu.Unlock()
	switch m.accepted.add(p) {
	case nil:
		return codec.StatusOK, "", true
	case ErrBusy:
		s, text = codec.StatusBusy, "busy: too many accepted messages wait to be handled"
	default:
		s = codec.StatusClosing
	}
	p.gate.Leave()
	return m.countResult(env, s), text, true
}

func (m *Messenger) handleAccepted(p *pending) {
	env := &p.env
	if env.Extras.TTL > 0 {
		if env.Extras.TTL -= time.Since(p.arrived); env.Extras.TTL <= 0 {
			m.counters.of(env).expired.Add(1)
			m.quiet.Warn("accepted message was not handled in time", slog.String("peer", env.From), slog.String("topic", env.Topic))
			return
		}
	}
	if s, text, _ := m.handle(m.ctx, env, p.in); s != codec.StatusOK {
		m.quiet.Warn("accepted message was not handled", slog.String("peer", env.From),
			slog.String("topic", env.Topic), slog.String("status", s.String()), slog.String("err", text))
	}
}

func (m *Messenger) loseAccepted(from string, messages, _ int) {
	m.counters.acceptedLost.Add(uint64(messages))
	m.quiet.Warn("accepted messages were lost", slog.String("peer", from), slog.Int("messages", messages), slog.Any("err", ErrClosed))
}

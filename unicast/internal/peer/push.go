package peer

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	// shortAfter is after how many pushes a link asks whether its peer reads short frames.
	// The question needs a connection for calls, which a few pushes are not worth.
	shortAfter = 64

	// shortNumbers is set in the sequence numbers of short frames, and in those of no other push.
	shortNumbers = 1 << 62
)

// topics are the targets of one link.
type topics struct {
	whole atomic.Uint64 // pushes sent while the peer's protocol was unknown

	mu      sync.Mutex
	base    uint64 // see codec.Definition
	byTopic map[string]*Target
	byIndex []*Target
}

// TryPush queues a push as a short frame, if an earlier push has prepared its target and nothing
// has to wait. False means that nothing was done; Link.Push then decides.
func (p *Pool) TryPush(node, topic string, body []byte) bool {
	t := p.cached(Pushes, node, topic)
	if t == nil || !t.defined.Load() {
		return false
	}
	t.Link.touch()
	if b := t.Link.resend; b != nil {
		return b.offer(codec.ShortHead(t.index), body)
	}
	return t.out.Offer(codec.ShortHead(t.index), body)
}

// Push queues env on l, waiting within ctx while the queue is full. It sets the id and the instance.
func (l *Link) Push(ctx context.Context, env *codec.Envelope, e *Encoder) error {
	p := l.pool
	t := l.shortTarget(env)
	env.ToInstance, env.ID = l.Endpoint.Instance, p.NextPushID()
	e.Head = e.Head[:0]
	switch {
	case t != nil && t.defined.Load():
		// The peer knows the topic's index, so two bytes replace the envelope.
		head := codec.ShortHead(t.index)
		e.Head = append(e.Head, head[:]...)
	case t != nil:
		// The topic's first push on this link defines the index, and has its whole envelope.
		e.Head = codec.Definition{Index: t.index, Base: l.topics.base}.Append(e.Head)
		fallthrough
	default:
		if err := e.Append(env); err != nil {
			return err
		}
	}
	if err := l.queue(ctx, e.Head, env.Body); err != nil || t == nil {
		return Cause(err)
	}
	t.defined.Store(true)
	// TryPush must not overtake carried pushes, and does not count relayed ones.
	if p.generation != nil && l.isOpen() && l.Via == "" && p.cached(Pushes, t.Node, t.Topic) != t {
		p.validate(t)
	}
	return nil
}

func (l *Link) queue(ctx context.Context, head, body []byte) error {
	if l.resend != nil {
		return l.resend.send(ctx, head, body)
	}
	return l.out.Send(ctx, head, body)
}

// Encoder holds the memory for the head of an envelope, from one message to the next.
type Encoder struct {
	Head   []byte
	writer codec.HeadWriter
}

// Append appends the head of env to Head.
func (e *Encoder) Append(env *codec.Envelope) (err error) {
	e.Head, err = e.writer.Append(e.Head, env)
	return err
}

// shortTarget returns the target for the topic of env, or nil if env must travel whole.
func (l *Link) shortTarget(env *codec.Envelope) *Target {
	p, s := l.pool, &l.topics
	level := l.KnownProtocol()
	if level == protocol.LevelUnknown {
		if n := s.whole.Add(1); n >= shortAfter && n&(n-1) == 0 {
			// The question is repeated at each power of two, in case it got no answer.
			l.protocolSoon()
		}
	}
	if level < protocol.LevelHeaders || !env.Headers.IsZero() || protocol.IsReserved(env.Topic) {
		// The peer is not known to read short frames, or a short frame cannot stand for this envelope.
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.base == 0 {
		// The numbers must lie above those of all earlier links. A short frame from Link.Push has taken a
		// push id, and one from TryPush is counted in Pushed, so their sum is beyond them all.
		p.mu.RLock()
		s.base = (p.NextPushID().Seq() + p.closed.Pushed) | shortNumbers
		p.mu.RUnlock()
	}
	return l.targetForLocked(env)
}

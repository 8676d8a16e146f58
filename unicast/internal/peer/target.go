package peer

import (
	"hash/maphash"
	"math"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// Target is the link for messages to one node on one topic, with what their heads have in common.
// It is valid while the Directory's generation stays the same and the link is not retired.
type Target struct {
	Node, Topic string
	Link        *Link
	generation  atomic.Uint64
	kind        Kind

	out      *sp.PushConn   // of the link
	index    uint8          // of the short frame
	defined  atomic.Bool    // its definition is queued
	Template codec.Template // of calls
}

// anyTopic is the topic of a link's own target. No valid topic has a control character.
const anyTopic = "\x00"

// TryCall returns the target for a call of the class User, if an earlier call has prepared it and a slot is free.
// Then the Release of the slot and of the link must follow. Otherwise it returns nil.
func (p *Pool) TryCall(node, topic string, size int) (_ *Target, slot slots.Slot) {
	t := p.cached(Calls, node, topic)
	if t == nil || t.Link.WantsBulk(User, topic, size) {
		// The call may be bulk, which has a target of its own.
		t = p.cached(bulkKind(User), node, topic)
		if t == nil || !t.Link.WantsBulk(User, topic, size) {
			return nil, slot
		}
	}
	// The topic is not validated yet, and must not select the link's own target.
	if topic == anyTopic || !t.Link.users.Enter() {
		return nil, slot
	}
	slot = t.Link.slots[User].TryTake(slots.Need{Path: t.Link, Topic: topic, Size: size, Bulk: t.Link.IsBulk()})
	if !slot.IsHeld() {
		t.Link.Release()
		return nil, slot
	}
	return t, slot
}

// cached returns a valid target, or nil.
func (p *Pool) cached(kind Kind, node, topic string) *Target {
	t := p.quickCell(kind, node, topic).Load()
	if !t.is(kind, node, topic) {
		// Another target may have taken that cell.
		t = p.hashedCell(kind, node, topic).Load()
		if !t.is(kind, node, topic) {
			return nil
		}
	}
	if t.generation.Load() != p.generation.Load() || t.Link.users.IsClosed() {
		// The cluster has changed since t was validated, or the link is retired.
		return nil
	}
	return t
}

func (t *Target) is(kind Kind, node, topic string) bool {
	return t != nil && t.kind == kind && t.Node == node && t.Topic == topic
}

// quickCell tells most names apart by their length and last byte. The others have their hashedCell.
func (p *Pool) quickCell(kind Kind, node, topic string) *atomic.Pointer[Target] {
	return &p.targets[(331*uint(kind)+2*quickHash(node)+86*quickHash(topic))%uint(len(p.targets))]
}

func quickHash(s string) uint {
	if s == "" {
		return 0
	}
	return uint(len(s))*11 + uint(s[len(s)-1])
}

func (p *Pool) hashedCell(kind Kind, node, topic string) *atomic.Pointer[Target] {
	return &p.targets[(uint64(kind)+maphash.String(p.seed, node)+3*maphash.String(p.seed, topic))%uint64(len(p.targets))]
}

// Join makes the caller a further user of l, unless l is retired. Release must follow.
func (l *Link) Join() bool { return l.users.Enter() }

// Release ends the caller's use of l. A dial may end with its last user.
func (l *Link) Release() {
	l.touch()
	if l.users.Leave() && !l.isOpen() {
		l.pool.mu.Lock()
		defer l.pool.mu.Unlock()
		l.abandonIfUnwantedLocked()
	}
}

// touch marks l as used. The clock would cost more than a push, so time is counted in epochs.
// An epoch ends when a link opens or is checked for idleness.
func (l *Link) touch() {
	if now := l.pool.epoch.Load(); l.used.Load() < now {
		l.used.Store(now)
	}
}

// Prepare makes the target for calls like env, which has been answered over l.
func (l *Link) Prepare(env *codec.Envelope) {
	p, s := l.pool, &l.topics
	if p.generation == nil || l.Via != "" || p.cached(l.kind, env.To, env.Topic) != nil {
		// The Directory announces no changes, the slow path must count relayed calls, or the target is ready.
		return
	}
	s.mu.Lock()
	t := l.targetForLocked(env)
	s.mu.Unlock()
	if t != nil {
		p.validate(t)
	}
}

// targetForLocked returns the target for the topic of env, or nil if l has 256 others. l.topics.mu is held.
func (l *Link) targetForLocked(env *codec.Envelope) *Target {
	s := &l.topics
	t := s.byTopic[env.Topic]
	if t != nil || len(s.byIndex) > math.MaxUint8 {
		return t
	}
	t = &Target{Node: l.peer.name, Topic: env.Topic, kind: l.kind, Link: l, out: l.out, index: uint8(len(s.byIndex))}
	if l.kind != Pushes {
		t.Template, _ = codec.NewTemplate(*env) // it has been encoded before
	}
	if s.byTopic == nil {
		s.byTopic = make(map[string]*Target)
	}
	s.byTopic[t.Topic], s.byIndex = t, append(s.byIndex, t)
	return t
}

// Enter returns the open link to node, or nil. Release must follow.
func (p *Pool) Enter(kind Kind, node string) *Link {
	t := p.cached(kind, node, anyTopic)
	if t == nil {
		p.mu.RLock()
		if n := p.peers[node]; n != nil && n.current[kind] != nil {
			t = &n.current[kind].target
		}
		p.mu.RUnlock()
		if t == nil || !t.Link.isOpen() || !p.validate(t) {
			return nil
		}
	}
	if !t.Link.users.Enter() {
		// The link was retired just now.
		return nil
	}
	return t.Link
}

// validate reports whether the Directory lists the endpoint of t, and caches t if so.
func (p *Pool) validate(t *Target) bool {
	var generation uint64
	if p.generation != nil {
		generation = p.generation.Load() // first, so that a change during the lookup invalidates t
	}
	if ep, err := p.Directory.Lookup(t.Node, t.kind.service()); err != nil || ep != t.Link.Endpoint {
		return false
	}
	if p.generation != nil {
		t.generation.Store(generation)
		p.quickCell(t.kind, t.Node, t.Topic).Store(t)
		p.hashedCell(t.kind, t.Node, t.Topic).Store(t)
	}
	return true
}

// uncache drops the targets of a closed link, which would keep its memory.
func (p *Pool) uncache(l *Link) {
	for i := range p.targets {
		if t := p.targets[i].Load(); t != nil && t.Link == l {
			p.targets[i].CompareAndSwap(t, nil)
		}
	}
}

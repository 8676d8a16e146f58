package peer

import (
	"hash/maphash"
	"math"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
)

// A Target caches the link to one node and, for pushes, the index of one topic. It is valid until the Directory's
// generation changes or the link is retired.
type Target struct {
	Node, Topic string
	Link        *Link
	generation  atomic.Uint64
	kind        Kind

	out     *sp.PushConn // the link's push connection
	index   uint8        // the topic's index in short frames
	defined atomic.Bool  // the definition of index has been queued
}

// anyTopic is the topic of the target that caches only a link. It cannot collide with a valid topic, which has no
// control characters.
const anyTopic = "\x00"

func (p *Pool) cached(kind Kind, node, topic string) *Target {
	t := p.quickCell(kind, node, topic).Load()
	if !t.is(kind, node, topic) {
		// Another target may have replaced it in the quick cell.
		t = p.hashedCell(kind, node, topic).Load()
		if !t.is(kind, node, topic) {
			return nil
		}
	}
	if t.generation.Load() != p.generation.Load() || t.Link.users.IsClosed() {
		return nil
	}
	return t
}

func (t *Target) is(kind Kind, node, topic string) bool {
	return t != nil && t.kind == kind && t.Node == node && t.Topic == topic
}

// quickCell returns a cache cell using a cheap hash of the names' lengths and last bytes. Targets that collide there
// are found through hashedCell.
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

// Join adds the caller as another user of l, and returns false if l is retired. If it returns true, the caller must
// call Release.
func (l *Link) Join() bool { return l.users.Enter() }

// Release ends the caller's use of l. If l is still dialing and has no other users, the dial may be canceled.
func (l *Link) Release() {
	l.touch()
	if l.users.Leave() && !l.isOpen() {
		l.pool.mu.Lock()
		defer l.pool.mu.Unlock()
		l.abandonIfUnwantedLocked()
	}
}

// touch marks l as used. Reading the clock would cost more than a push, so it records the current epoch instead. The
// epoch advances whenever a link opens or is checked for idleness.
func (l *Link) touch() {
	if now := l.pool.epoch.Load(); l.used.Load() < now {
		l.used.Store(now)
	}
}

// targetForLocked returns the target for the topic of env, creating it if necessary. It returns nil if l already has
// 256 other targets. l.topics.mu is held.
func (l *Link) targetForLocked(env *wirefmt.Envelope) *Target {
	s := &l.topics
	t := s.byTopic[env.Topic]
	if t != nil || len(s.byIndex) > math.MaxUint8 {
		return t
	}
	t = &Target{Node: l.peer.name, Topic: env.Topic, kind: l.kind, Link: l, out: l.out, index: uint8(len(s.byIndex))}
	if s.byTopic == nil {
		s.byTopic = make(map[string]*Target)
	}
	s.byTopic[t.Topic], s.byIndex = t, append(s.byIndex, t)
	return t
}

// Enter returns the open link to node without dialing, or nil if there is none. The caller must release the link.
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
		return nil
	}
	return t.Link
}

// validate reports whether the Directory lists the endpoint of t, and caches t if so.
func (p *Pool) validate(t *Target) bool {
	generation := p.generation.Load() // must precede the lookup, so that a concurrent change invalidates t
	if ep, err := p.Directory.Lookup(t.Node, t.kind.service()); err != nil || ep != t.Link.Endpoint {
		return false
	}
	t.generation.Store(generation)
	p.quickCell(t.kind, t.Node, t.Topic).Store(t)
	p.hashedCell(t.kind, t.Node, t.Topic).Store(t)
	return true
}

// uncache removes the targets of a closed link, so that its memory can be freed.
func (p *Pool) uncache(l *Link) {
	for i := range p.targets {
		if t := p.targets[i].Load(); t != nil && t.Link == l {
			p.targets[i].CompareAndSwap(t, nil)
		}
	}
}

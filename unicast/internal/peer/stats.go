package peer

import (
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
)

type Counters struct {
	Dials, DialFailures, Evictions, IdleClosed, Lost     atomic.Uint64
	Heartbeats, Unresponsive, SilentLinks, CancelsUnsent atomic.Uint64

	Unconfirmed atomic.Uint64 // pushes sent through a home or relay that were never confirmed and will not be resent
}

type Usage struct {
	Connections          int
	Queued, QueuedBytes  int     // unwritten pushes
	MostCalls, MostBytes int     // the highest values of any peer
	Pushed, PushedBytes  uint64  // totals queued by TryPush
	Peers                []State // the peers that are connected or unresponsive
}

type State struct {
	Node                string
	Connections         int
	Heard, Unresponsive time.Time
}

func (p *Pool) Usage() Usage {
	p.mu.RLock()
	defer p.mu.RUnlock()
	u := p.closed
	for _, n := range p.peers {
		s := State{Node: n.name, Unresponsive: n.silent}
		for _, l := range n.links {
			if !l.isOpen() {
				continue
			}
			s.Connections++
			if l.kind == Pushes {
				messages, size := l.out.Queued()
				u.Queued, u.QueuedBytes, u.MostBytes = u.Queued+messages, u.QueuedBytes+size, max(u.MostBytes, size)
				u.addPushed(l)
				continue
			}
			conn := l.Conn.Stats()
			if conn.MessagesIn > 0 && l.Conn.LastRead().After(s.Heard) {
				s.Heard = l.Conn.LastRead()
			}
		}
		if n.slots != nil {
			u.MostCalls = max(u.MostCalls, n.slots[User].Taken(), n.slots[Jobs].Taken())
		}
		if c := n.carried; c != nil {
			u.Queued, u.QueuedBytes = u.Queued+len(c.pushes), u.QueuedBytes+c.bytes
		}
		u.Connections += s.Connections
		if s.Connections > 0 || !n.silent.IsZero() {
			u.Peers = append(u.Peers, s)
		}
	}
	return u
}

func (u *Usage) addPushed(l *Link) {
	messages, size := friend.Of(l.out).Offered()
	u.Pushed, u.PushedBytes = u.Pushed+messages, u.PushedBytes+size
}

package peer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// activity remembers when the peer last acknowledged bytes of a link. The kernel only has a counter, so
// the time is that of the look which found it changed.
type activity struct {
	mu           sync.Mutex
	acknowledged uint64
	at           time.Time
}

// Progress returns the state of the bytes of an open link.
func (l *Link) Progress() sp.Progress {
	if l.out != nil {
		return l.out.Progress()
	}
	return l.Conn.Progress()
}

// LastProgress returns when bytes last moved on an open link, in either direction.
func (l *Link) LastProgress() time.Time {
	m := &l.activity
	m.mu.Lock()
	defer m.mu.Unlock()
	if acknowledged := l.Progress().Acknowledged; acknowledged != m.acknowledged {
		m.acknowledged, m.at = acknowledged, time.Now()
	}
	if l.Conn != nil && l.Conn.LastRead().After(m.at) {
		return l.Conn.LastRead()
	}
	return m.at
}

const (
	relayBuffers = 8 << 20 // bytes that the kernel of a relay may hold for one connection
	slowestRate  = 12_500  // bytes a second: half of 200 kbit/s, since other connections share the link
)

// EnterRelay records a call of size bytes on a spliced link. LeaveRelay must follow.
//
// The relay acknowledges bytes long before a thin link has carried them on, so their progress cannot be seen.
// The result is how long that may take for this call and those before it. Small calls need no such time.
func (l *Link) EnterRelay(size int) time.Duration {
	unanswered := min(l.relaying.Add(int64(size)), relayBuffers)
	return time.Duration(max(unanswered-largeCall, 0)) * time.Second / slowestRate
}

// LeaveRelay records the end of a call of size bytes.
func (l *Link) LeaveRelay(size int) { l.relaying.Add(-int64(size)) }

// whileTransferring returns a context that ends when no bytes have moved on l for silence and a few round trips.
// stop must follow.
func (l *Link) whileTransferring(ctx context.Context, silence time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		defer cancel()
		begun := time.Now()
		l.LastProgress() // so that earlier bytes do not count later
		for await.Sleep(ctx, silence/4) {
			still := min(time.Since(l.LastProgress()), time.Since(begun))
			if still >= max(silence, 3*l.Progress().RoundTrip) {
				return
			}
		}
	})
	return ctx, func() {
		cancel()
		watch.Wait()
	}
}

// openLinks returns the open links to node.
func (p *Pool) openLinks(node string) []*Link {
	p.mu.RLock()
	defer p.mu.RUnlock()
	n := p.peers[node]
	if n == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(n.links), func(l *Link) bool { return !l.isOpen() })
}

// LastProgress returns when bytes last moved on any link to node, or the zero time without a link.
func (p *Pool) LastProgress(node string) (last time.Time) {
	for _, l := range p.openLinks(node) {
		if at := l.LastProgress(); at.After(last) {
			last = at
		}
	}
	return last
}

// LastHeard returns when an instance last showed life on a link that is still open, or the zero time.
// Links for pushes read nothing, but the monitor's pings run beside them.
func (p *Pool) LastHeard(node string, instance uint64) (last time.Time) {
	for _, l := range p.openLinks(node) {
		if l.Endpoint.Instance != instance || l.Conn == nil || isDone(l.Conn) {
			continue
		}
		signs := []time.Time{last, l.Conn.LastRead()}
		// On a spliced link it is the third node that acknowledges bytes.
		if !l.Spliced {
			p.mu.RLock()
			signs = append(signs, l.peer.slowTransferAt)
			p.mu.RUnlock()
		}
		last = slices.MaxFunc(signs, time.Time.Compare)
	}
	return last
}

// LastProgressOf is LastProgress for the bulk connection of a class, if that is in use.
func (p *Pool) LastProgressOf(node string, class Class) time.Time {
	for _, l := range p.openLinks(node) {
		if l.kind == bulkKind(class) && l.users.Count() > 0 {
			return l.LastProgress()
		}
	}
	return p.LastProgress(node)
}

// RoundTrip returns the present round trip to node, queues on the way included, or 0 if it is unknown.
func (p *Pool) RoundTrip(node string) time.Duration {
	var busy, idle time.Duration
	for _, l := range p.openLinks(node) {
		// The estimate of an idle link dates from its last use. Pings keep that of the link for calls fresh.
		if progress := l.Progress(); progress.Pending > 0 || l.kind == Calls {
			busy = max(busy, progress.RoundTrip)
		} else {
			idle = max(idle, progress.MinRoundTrip)
		}
	}
	if measured := max(busy, idle); measured > 0 {
		return measured
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	if n := p.peers[node]; n != nil {
		// No open link has a measurement, so that of the last dial must do.
		return n.lastTrip
	}
	return 0
}

// IsFull reports whether the link to node limits what is sent there: bytes wait in the network or in this
// node's queues, and have moved lately.
func (p *Pool) IsFull(node string) bool {
	const (
		delayedAck = 50 * time.Millisecond // lengthens the round trip of an empty link, too
		backlog    = 32 << 10
	)
	return slices.ContainsFunc(p.openLinks(node), func(l *Link) bool {
		progress := l.Progress()
		queued := progress.Pending > 0 && progress.RoundTrip > progress.MinRoundTrip+delayedAck ||
			progress.Pending > backlog && progress.MinRoundTrip >= nearby
		return queued && time.Since(l.LastProgress()) < time.Second+3*progress.RoundTrip
	})
}

// TimeFor returns the time for something that takes the given round trips to node, and at least floor.
func (p *Pool) TimeFor(node string, roundTrips int, floor time.Duration) time.Duration {
	return max(floor, time.Duration(roundTrips)*p.RoundTrip(node))
}

package peer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// activity records when the peer last acknowledged data on a link. The kernel provides only a counter, so the time is
// when a change of that counter was first observed.
type activity struct {
	mu           sync.Mutex
	acknowledged uint64
	at           time.Time
}

func (l *Link) Progress() underlay.Progress {
	if l.out != nil {
		return friend.Of(l.out).Progress()
	}
	return friend.Of(l.Conn).Progress()
}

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
	relayBuffers = 8 << 20 // bytes that a relay's kernel may buffer for one connection
	slowestRate  = 12_500  // bytes per second; half of 200 kbit/s, because other connections share the link
)

// EnterRelay records a call of size bytes on a spliced link. The caller must call LeaveRelay later.
//
// A relay acknowledges data long before a slow link has forwarded it, which hides the transfer's progress. EnterRelay
// therefore returns the extra time to allow for this call and those ahead of it. Small calls need none.
func (l *Link) EnterRelay(size int) time.Duration {
	unanswered := min(l.relaying.Add(int64(size)), relayBuffers)
	return time.Duration(max(unanswered-largeCall, 0)) * time.Second / slowestRate
}

func (l *Link) LeaveRelay(size int) { l.relaying.Add(-int64(size)) }

// whileTransferring returns a context that is canceled once no data has been transferred on l for the given duration,
// or for three round trips if that is longer. The caller must call stop.
func (l *Link) whileTransferring(ctx context.Context, silence time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		defer cancel()
		begun := time.Now()
		l.LastProgress() // take a baseline, so that earlier data does not count as progress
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

func (p *Pool) openLinks(node string) []*Link {
	p.mu.RLock()
	defer p.mu.RUnlock()
	n := p.peers[node]
	if n == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(n.links), func(l *Link) bool { return !l.isOpen() })
}

func (p *Pool) LastProgress(node string) (last time.Time) {
	for _, l := range p.openLinks(node) {
		if at := l.LastProgress(); at.After(last) {
			last = at
		}
	}
	return last
}

// LastHeard returns the time of the last activity from an instance on any open link, or the zero time. Push links
// receive nothing, but the monitor's pings cover those peers.
func (p *Pool) LastHeard(node string, instance uint64) (last time.Time) {
	for _, l := range p.openLinks(node) {
		if l.Endpoint.Instance != instance || l.Conn == nil || isDone(l.Conn) {
			continue
		}
		signs := []time.Time{last, l.Conn.LastRead()}
		// On a spliced link, acknowledgments come from the intermediary, so they do not count.
		if !l.Spliced {
			p.mu.RLock()
			signs = append(signs, l.peer.slowTransferAt)
			p.mu.RUnlock()
		}
		last = slices.MaxFunc(signs, time.Time.Compare)
	}
	return last
}

// LastProgressOf is like LastProgress, but considers only the bulk connection of a class if that is in use.
func (p *Pool) LastProgressOf(node string, class Class) time.Time {
	for _, l := range p.openLinks(node) {
		if l.kind == bulkKind(class) && l.users.Count() > 0 {
			return l.LastProgress()
		}
	}
	return p.LastProgress(node)
}

// RoundTrip returns the current round-trip time to node, including queuing delay, or 0 if it is unknown.
func (p *Pool) RoundTrip(node string) time.Duration {
	var busy, idle time.Duration
	for _, l := range p.openLinks(node) {
		// The estimate of an idle link is stale, so use its minimum instead. The Calls link is an exception, because
		// pings keep its estimate current.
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
		return n.lastTrip
	}
	return 0
}

// IsFull reports whether the network link to node is saturated: data is queued in the network or on this node, and
// has recently made progress.
func (p *Pool) IsFull(node string) bool {
	const (
		delayedAck = 50 * time.Millisecond // also inflates the round trip of an unloaded link
		backlog    = 32 << 10
	)
	return slices.ContainsFunc(p.openLinks(node), func(l *Link) bool {
		progress := l.Progress()
		queued := progress.Pending > 0 && progress.RoundTrip > progress.MinRoundTrip+delayedAck ||
			progress.Pending > backlog && progress.MinRoundTrip >= nearby
		return queued && time.Since(l.LastProgress()) < time.Second+3*progress.RoundTrip
	})
}

func (p *Pool) TimeFor(node string, roundTrips int, floor time.Duration) time.Duration {
	return max(floor, time.Duration(roundTrips)*p.RoundTrip(node))
}

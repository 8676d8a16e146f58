package broadcast

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	// The whole cluster sends at most datagramRate messages per second as datagrams. This limits the load on the
	// gossip port, and the number of packets that one gossip key encrypts.
	datagramRate  = 200
	datagramBurst = 2 * datagramRate

	// maxDatagramBacklog is the largest backlog, in bytes, that is sent as datagrams.
	maxDatagramBacklog = 8 << 10

	datagramAttempts = 4
	datagramTimeout  = 50 * time.Millisecond // added to ackTime; doubles with each attempt
	datagramCooldown = time.Minute           // how long to avoid datagrams after all attempts have failed

	maxAckDelay = time.Second
)

// sendDatagram sends the entries that fit into one packet, with retries. It returns their number, or 0 if no
// acknowledgment arrived.
func (o *outgoing) sendDatagram(f *feed, work backlog) int {
	token, acked := o.acks.expect()
	defer o.acks.forget(token)
	work.header.token = token
	start := time.Now()
	for attempt := range datagramAttempts {
		batch, count := encodeBatch(work.header, f.seal, work.entries, o.port.MaxPacket(), time.Now())
		if count == 0 || o.port.SendPacket(work.peer, batch) != nil {
			return 0
		}
		if o.awaitAck(acked, work.peer, datagramTimeout<<attempt) {
			o.acks.noteDelay(time.Since(start) - o.port.RoundTrip(work.peer))
			return count
		}
		// All attempts share one token, so a late acknowledgment could be taken for that of a retry. A retry must
		// therefore not add entries.
		work.entries, f.seal = work.entries[:count], nil
	}
	f.avoidDatagramsUntil = time.Now().Add(datagramCooldown)
	return 0
}

// awaitAck recomputes ackTime, which may grow during the wait.
func (o *outgoing) awaitAck(acked <-chan struct{}, peer wiring.GossipPeer, timeout time.Duration) bool {
	start := time.Now()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		select {
		case <-acked:
			return true
		case <-o.ctx.Done():
			return false
		case <-timer.C:
		}
		left := timeout + o.ackTime(peer) - time.Since(start)
		if left <= 0 {
			return len(acked) > 0
		}
		timer.Reset(left)
	}
}

// ackTime returns how long a healthy member may take to acknowledge. It grows when all members are slow, so that
// retries do not add to an overload.
func (o *outgoing) ackTime(peer wiring.GossipPeer) time.Duration {
	return 2*o.port.RoundTrip(peer) + 3*o.acks.meanDelay()
}

// pendingAcks matches acknowledgments to the datagrams in flight. The tokens are unpredictable, so that a third node
// cannot acknowledge for a member.
type pendingAcks struct {
	mu      sync.Mutex
	byToken map[uint64]chan struct{}
	delay   time.Duration // moving average of the time to an acknowledgment, minus the round trip
}

func (p *pendingAcks) expect() (token uint64, acked <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byToken == nil {
		p.byToken = make(map[uint64]chan struct{})
	}
	token = rand.Uint64() | 1 // unpredictable, because the generator is ChaCha8, seeded by the system
	p.byToken[token] = make(chan struct{}, 1)
	return token, p.byToken[token]
}

func (p *pendingAcks) forget(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.byToken, token)
}

func (p *pendingAcks) arrived(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	await.Signal(p.byToken[token])
}

func (p *pendingAcks) noteDelay(delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delay += (min(max(delay, 0), maxAckDelay) - p.delay) / 8
}

func (p *pendingAcks) meanDelay() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.delay
}

// datagramBudget is a token bucket for datagramRate. It is not safe for concurrent use.
type datagramBudget struct {
	full time.Time // when the bucket will be full again
}

func (d *datagramBudget) take(now time.Time) bool {
	const cost = time.Second / datagramRate
	debt := max(0, d.full.Sub(now)) + cost
	if debt > datagramBurst*cost {
		return false
	}
	d.full = now.Add(debt)
	return true
}

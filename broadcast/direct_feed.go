package broadcast

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A feed sends light traffic as datagrams to the gossip port, because an occasional message is not worth a TLS handshake
// and a minute of heartbeats. Everything else uses the unicast connection, which has congestion control, needs no
// signature checks, and can pass through a relay. A member without a Messenger gets a memberlist stream instead.

const (
	// The whole cluster sends at most datagramRate messages per second as datagrams. That bounds the load on the gossip
	// port, and the number of packets that one gossip key encrypts.
	datagramRate  = 200
	datagramBurst = 64

	// maxDatagramBacklog is the largest backlog that is sent as a series of datagrams, in bytes of the log.
	maxDatagramBacklog = 8 << 10

	datagramAttempts = 3
	datagramTimeout  = 50 * time.Millisecond // beyond two round trips; doubles with each attempt

	// batchTime is the most that one batch should take, beyond four round trips. Batches grow until they take that long.
	batchTime = 500 * time.Millisecond

	// After a failure, a feed avoids datagrams or calls for a while.
	datagramPause = time.Minute
	callPause     = 10 * time.Second

	// streamInterval lets messages accumulate between two streams, each of which needs a new connection.
	streamInterval = 200 * time.Millisecond
)

// feed is the state of the direct sends to one member.
type feed struct {
	// outgoing.mu guards this block.
	peer       wiring.DirectPeer
	next       uint64 // the position of the first entry that the member has not acknowledged
	isRunning  bool
	progressed time.Time // when the member last acknowledged a batch, or the feed started to run
	rate       float64   // messages per second in the last batch
	dropped    int       // entries that left the log before the member had them, and are not reported yet

	// Only the feed's goroutine uses this block.
	seal           []byte // the last one that the member has acknowledged
	sealTime       time.Time
	batchLimit     int // in bytes, for calls
	avoidDatagrams time.Time
	avoidCalls     time.Time
}

// backlog is what a feed has to send.
type backlog struct {
	header  batchHeader
	peer    wiring.DirectPeer
	entries []logEntry
	bytes   int
}

// run sends batches until the member has all entries or is no longer alive.
func (o *outgoing) run(f *feed) {
	retry := await.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for {
		work, ok := o.backlogOf(f)
		if !ok {
			return
		}
		start := time.Now()
		if start.Sub(f.sealTime) > carrierRetention/2 {
			f.seal = nil
		}
		count, pause, err := o.transmit(f, work)
		if err != nil {
			o.b.log.Debug("cannot send best-effort broadcasts; retrying", slog.String("peer", work.peer.Name), slog.Any("err", err))
			f.seal, pause = nil, retry.Next()
		} else {
			f.seal, f.sealTime = work.entries[count-1].seal, start
			retry.Reset()
			o.acknowledge(f, work.header.first+uint64(count), float64(count)/max(time.Since(start), time.Microsecond).Seconds())
		}
		if pause > 0 {
			await.Sleep(o.ctx, pause)
		}
	}
}

// backlogOf returns the entries that a feed has to send. If there are none, it marks the feed as stopped.
func (o *outgoing) backlogOf(f *feed) (backlog, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !f.peer.IsAlive || f.next == o.log.end() || o.ctx.Err() != nil {
		f.isRunning = false
		return backlog{}, false
	}
	header := batchHeader{carrier: o.b.inst, first: f.next, settled: o.settled}
	return backlog{header: header, peer: f.peer, entries: o.log.from(f.next), bytes: o.log.bytesFrom(f.next)}, true
}

func (o *outgoing) acknowledge(f *feed, next uint64, rate float64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f.next, f.progressed, f.rate = max(f.next, next), time.Now(), rate
	o.progress.Notify()
}

// transmit sends the start of a backlog over the most suitable transport. It returns the number of entries that were
// delivered, and how long to pause before the next batch.
func (o *outgoing) transmit(f *feed, work backlog) (count int, pause time.Duration, err error) {
	isHeavy := func(e logEntry) bool { return !e.isLight }
	if time.Now().After(f.avoidDatagrams) && work.bytes <= maxDatagramBacklog && !slices.ContainsFunc(work.entries, isHeavy) {
		if count = o.sendDatagram(f, work); count > 0 {
			return count, 0, nil
		}
	}
	start := time.Now()
	f.batchLimit = max(f.batchLimit, minBatch)
	maxLimit := maxBatch
	if work.peer.HasMailbox && start.After(f.avoidCalls) && o.callsCtx.Err() == nil {
		count, maxLimit, err = o.sendCall(f, work)
	} else {
		// Nothing acknowledges a stream, so its batch must not depend on an earlier one.
		var batch []byte
		batch, count = encodeBatch(work.header, nil, work.entries, f.batchLimit, start)
		err = o.b.gossip.SendReliable(o.ctx, work.peer.Name, batch)
		if count == len(work.entries) {
			pause = streamInterval
		}
	}
	switch {
	case err != nil:
		f.batchLimit = minBatch
	case time.Since(start) > batchTime+4*o.direct.RoundTrip(work.peer):
		f.batchLimit /= 2
	case count < len(work.entries):
		f.batchLimit *= 2
	}
	f.batchLimit = min(f.batchLimit, maxLimit)
	return count, pause, err
}

// sendCall sends a batch over the unicast connection. It also returns the largest batch that both ends accept.
func (o *outgoing) sendCall(f *feed, work backlog) (count, maxLimit int, err error) {
	maxLimit = o.b.deps.maxBatch
	batch, count := encodeBatch(work.header, f.seal, work.entries, min(f.batchLimit, maxLimit), time.Now())
	// Without a deadline, the Messenger waits for as long as a slow link is carrying the call.
	reply, err := o.b.deps.requester.RequestReserved(o.callsCtx, work.peer.Name, protocol.TopicBroadcastBatch, batch)
	if err != nil && f.seal == nil && !errors.Is(err, context.DeadlineExceeded) {
		// One of the two Messengers is closing, or the member's has no Broadcaster.
		f.avoidCalls = time.Now().Add(callPause)
	}
	if len(reply) < 4 {
		return count, minBatch, err
	}
	return count, int(min(binary.BigEndian.Uint32(reply), uint32(maxLimit))), err
}

// sendDatagram sends the entries that fit into one packet. It returns their number, or 0 without an acknowledgment.
func (o *outgoing) sendDatagram(f *feed, work backlog) int {
	token, acked := o.acks.expect()
	defer o.acks.forget(token)
	work.header.token = token
	timeout := datagramTimeout
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for range datagramAttempts {
		batch, count := encodeBatch(work.header, f.seal, work.entries, o.direct.MaxPacket(), time.Now())
		if count == 0 || o.direct.SendPacket(work.peer, batch) != nil {
			return 0
		}
		timer.Reset(timeout + 2*o.direct.RoundTrip(work.peer))
		select {
		case <-acked:
			return count
		case <-o.ctx.Done():
			return 0
		case <-timer.C:
		}
		// A late acknowledgment of this attempt also counts for the next, which must therefore have no more entries.
		work.entries, f.seal, timeout = work.entries[:count], nil, 2*timeout
	}
	f.avoidDatagrams = time.Now().Add(datagramPause)
	return 0
}

// pendingAcks matches acknowledgments to the datagrams in flight. The tokens are unpredictable, so that a third node
// cannot acknowledge for a member.
type pendingAcks struct {
	mu      sync.Mutex
	byToken map[uint64]chan struct{}
}

func (p *pendingAcks) expect() (token uint64, acked <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byToken == nil {
		p.byToken = make(map[uint64]chan struct{})
	}
	token = rand.Uint64() | 1 // the generator is ChaCha8, seeded by the system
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

// datagramBudget is a token bucket for datagramRate. It is not safe for concurrent use.
type datagramBudget struct {
	full time.Time // when the bucket has its whole burst again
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

package broadcast

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A feed sends light traffic as datagrams, because an occasional message is not worth a TLS handshake. Heavier traffic
// uses calls, whose connection has congestion control, needs no signature checks, and can pass through a relay. An
// outdated member gets a memberlist stream instead of a call.

const (
	// Batches grow until sending one takes batchTime plus twice the acknowledgment time.
	batchTime = 500 * time.Millisecond

	// callInterval and streamInterval are the minimum times between batches once a feed has caught up. Without them, a
	// fast network would carry thousands of one-message batches per second. The interval is longer for streams, because
	// each needs a new connection.
	callInterval   = 2 * time.Millisecond
	streamInterval = 200 * time.Millisecond
)

// A feed holds the state of the sends to one member.
type feed struct {
	isHandover bool

	// outgoing.mu guards these fields.
	peer       wiring.GossipPeer
	next       uint64 // the position of the first entry that the member has not acknowledged
	isRunning  bool
	isDeaf     bool      // the member had no Broadcaster at the last attempt
	progressed time.Time // when the member last acknowledged a batch, or the feed was started
	rate       float64   // messages per second in the last batch
	helped     time.Time // when another member was last asked to offer it the messages

	// Only the feed's goroutine uses these fields.
	seal                []byte // the last seal that the member has acknowledged
	sealTime            time.Time
	batchLimit          int // current batch size limit for calls and streams, in bytes
	avoidDatagramsUntil time.Time
	timeouts            int // handovers that took too long, since the last quick one
}

type backlog struct {
	header  batchHeader
	peer    wiring.GossipPeer
	entries []*logEntry
	bytes   int
}

func (o *outgoing) run(f *feed) {
	retry := await.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for {
		work, ok := o.backlogOf(f)
		if !ok {
			return
		}
		start := time.Now()
		if start.Sub(f.sealTime) > retention/2 || f.isHandover {
			f.seal = nil
		}
		count, delay, err := o.transmit(f, work)
		next := work.header.first + uint64(count)
		switch {
		case err == nil:
			f.seal, f.sealTime = work.entries[count-1].seal, start
			retry.Reset()
			o.acknowledge(f, next, float64(count)/max(time.Since(start), time.Microsecond).Seconds())
		case errors.Is(err, wiring.ErrNoConsumer) && !f.isHandover:
			f.seal, delay = nil, retry.Max
			o.skip(f)
		default:
			o.b.log.Debug("cannot send best-effort broadcasts; retrying", slog.String("peer", work.peer.Name), slog.Any("err", err))
			f.seal, delay = nil, retry.Next()
		}
		if delay > 0 {
			await.Sleep(o.ctx, delay)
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
	f.isDeaf = false
	o.confirmed = max(o.confirmed, next)
	o.progress.Notify()
}

// skip advances the feed of a member that does not receive broadcasts.
func (o *outgoing) skip(f *feed) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f.next, f.isDeaf = o.log.end(), true
	o.confirmed = max(o.confirmed, o.neededLocked())
	o.progress.Notify()
}

// transmit sends the first entries of a backlog over the most suitable transport. It returns the number of entries
// delivered, and how long to wait before the next batch.
func (o *outgoing) transmit(f *feed, work backlog) (count int, delay time.Duration, err error) {
	needsConnection := func(e *logEntry) bool { return !e.mayUseDatagram }
	isLight := work.bytes <= maxDatagramBacklog && !slices.ContainsFunc(work.entries, needsConnection)
	if isLight && !f.isHandover && time.Now().After(f.avoidDatagramsUntil) {
		if count = o.sendDatagram(f, work); count > 0 {
			return count, 0, nil
		}
	}
	start := time.Now()
	f.batchLimit = max(f.batchLimit, minBatch)
	if f.isHandover {
		count, err = o.handOver(f, work)
	} else {
		count, err = o.sendBatch(o.ctx, f, work)
	}
	interval := callInterval
	if work.peer.IsOutdated {
		interval = streamInterval
	}
	if count == len(work.entries) {
		delay = interval - time.Since(start)
	}
	switch {
	case err != nil:
		f.batchLimit = minBatch
	case time.Since(start) > batchTime+2*o.ackTime(work.peer):
		f.batchLimit /= 2
	case count < len(work.entries):
		f.batchLimit *= 2
	}
	f.batchLimit = min(f.batchLimit, maxBatch)
	return count, delay, err
}

// sendBatch sends the first entries of a backlog over a connection, and returns their number.
func (o *outgoing) sendBatch(ctx context.Context, f *feed, work backlog) (count int, err error) {
	if work.peer.IsOutdated {
		// A stream is not acknowledged, so its batch must not refer to an earlier seal.
		batch, count := encodeBatch(work.header, nil, work.entries, f.batchLimit, time.Now())
		return count, o.port.Write(ctx, work.peer.Name, batch)
	}
	batch, count := encodeBatch(work.header, f.seal, work.entries, f.batchLimit, time.Now())
	reply, err := o.port.Call(ctx, work.peer.Name, batch)
	if f.isHandover && len(reply) > 0 {
		return count, errOnlyCarrier
	}
	return count, err
}

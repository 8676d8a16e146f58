package broadcast

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A feed sends light traffic as datagrams to the gossip port, because an occasional message is not worth a TLS
// handshake and a minute of heartbeats. Heavier traffic uses the unicast connection, which has congestion control,
// needs no signature checks, and can pass through a relay. A member without a Messenger gets a memberlist stream
// instead.

const (
	// Batches grow until sending one takes batchTime plus twice the acknowledgment time.
	batchTime = 500 * time.Millisecond

	// callCooldown is how long a feed uses memberlist streams after a call was rejected.
	callCooldown = 10 * time.Second

	// callInterval and streamInterval are the minimum times between batches once a feed has caught up. Without them, a
	// fast network would carry thousands of one-message batches per second. The interval is longer for streams, because
	// each needs a new connection.
	callInterval   = 2 * time.Millisecond
	streamInterval = 200 * time.Millisecond
)

// A feed holds the state of the direct sends to one member.
type feed struct {
	// outgoing.mu guards these fields.
	peer       wiring.DirectPeer
	next       uint64 // the position of the first entry that the member has not acknowledged
	isRunning  bool
	progressed time.Time // when the member last acknowledged a batch, or the feed was started
	rate       float64   // messages per second in the last batch
	dropped    int       // entries trimmed from the log before the member got them; reset when reported

	// Only the feed's goroutine uses these fields.
	seal                []byte // the last seal that the member has acknowledged
	sealTime            time.Time
	batchLimit          int // current batch size limit for calls and streams, in bytes
	avoidDatagramsUntil time.Time
	avoidCallsUntil     time.Time
}

type backlog struct {
	header  batchHeader
	peer    wiring.DirectPeer
	entries []logEntry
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
		if start.Sub(f.sealTime) > carrierRetention/2 {
			f.seal = nil
		}
		count, delay, err := o.transmit(f, work)
		if err != nil {
			o.b.log.Debug("cannot send best-effort broadcasts; retrying", slog.String("peer", work.peer.Name), slog.Any("err", err))
			f.seal, delay = nil, retry.Next()
		} else {
			f.seal, f.sealTime = work.entries[count-1].seal, start
			retry.Reset()
			o.acknowledge(f, work.header.first+uint64(count), float64(count)/max(time.Since(start), time.Microsecond).Seconds())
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
	o.confirmed = max(o.confirmed, next)
	o.progress.Notify()
}

// transmit sends the first entries of a backlog over the most suitable transport. It returns the number of entries
// delivered, and how long to wait before the next batch.
func (o *outgoing) transmit(f *feed, work backlog) (count int, delay time.Duration, err error) {
	needsConnection := func(e logEntry) bool { return !e.mayUseDatagram }
	if time.Now().After(f.avoidDatagramsUntil) && work.bytes <= maxDatagramBacklog && !slices.ContainsFunc(work.entries, needsConnection) {
		if count = o.sendDatagram(f, work); count > 0 {
			return count, 0, nil
		}
	}
	start := time.Now()
	f.batchLimit = max(f.batchLimit, minBatch)
	maxLimit, interval := maxBatch, callInterval
	if work.peer.HasMailbox && start.After(f.avoidCallsUntil) && o.callsCtx.Err() == nil {
		count, maxLimit, err = o.sendCall(f, work)
	} else {
		// A stream is not acknowledged, so its batch must not refer to an earlier seal.
		var batch []byte
		batch, count = encodeBatch(work.header, nil, work.entries, f.batchLimit, start)
		err = o.b.gossip.SendReliable(o.ctx, work.peer.Name, batch)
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
	f.batchLimit = min(f.batchLimit, maxLimit)
	return count, delay, err
}

// sendCall sends a batch over the unicast connection. It also returns the largest batch that both ends accept.
func (o *outgoing) sendCall(f *feed, work backlog) (count, maxLimit int, err error) {
	maxLimit = o.b.deps.maxBatch
	batch, count := encodeBatch(work.header, f.seal, work.entries, min(f.batchLimit, maxLimit), time.Now())
	// Without a deadline, the Messenger keeps waiting as long as a slow link is transferring the call.
	reply, err := o.b.deps.requester.RequestReserved(o.callsCtx, work.peer.Name, protocol.TopicBroadcastBatch, batch)
	if err != nil && f.seal == nil && !errors.Is(err, context.DeadlineExceeded) {
		// One of the two Messengers is shutting down, or the member has no Broadcaster.
		f.avoidCallsUntil = time.Now().Add(callCooldown)
	}
	if len(reply) < 4 {
		return count, minBatch, err
	}
	return count, int(min(binary.BigEndian.Uint32(reply), uint32(maxLimit))), err
}

package broadcast

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A node that sends directly appends each best-effort message to a log, and keeps one feed per member. A feed
// consists of a position in that log and a goroutine that runs while the member is behind (direct_feed.go). It has at
// most one batch in flight. A single message is therefore sent immediately, messages that arrive during a send form
// the next batch, and a slow member delays only its own feed.
//
// Three mechanisms repair what a feed cannot deliver:
//   - If a live member does not acknowledge, the sender also gossips the messages, within the gossip budget.
//   - If a member fails and returns, its feed resumes where it stopped.
//   - If the sender is gone, a receiver adopts the messages that may not have reached everyone (direct_adopt.go).

const (
	maintenanceInterval = 100 * time.Millisecond

	// A feed's messages are also gossiped if no acknowledgment arrives within stallTime plus ackTime.
	stallTime = 400 * time.Millisecond

	// New messages are rejected while even the fastest member lags by half of the log's capacity, or by more than both
	// of these limits. The bottleneck is then the sender's own link, not a slow receiver.
	maxLagMessages = 256
	maxLagTime     = 5 * time.Second
)

// outgoing sends best-effort messages directly to each member. Lock order: outgoing.mu, then any lock inside the
// Gossip.
type outgoing struct {
	b      *Broadcaster
	direct wiring.DirectGossip // may be nil, in which case the log stays empty
	ctx    context.Context     // outlives Broadcaster.ctx, for the final drain
	cancel context.CancelFunc
	tasks  await.TaskGroup
	acks   pendingAcks

	callsCtx  context.Context // canceled when the feeds must stop using the Messenger
	stopCalls context.CancelFunc

	mu            sync.Mutex
	log           outgoingLog
	peers         *wiring.DirectPeers
	feeds         map[uint64]*feed // keyed by instance ID
	datagrams     datagramBudget
	isMaintaining bool
	progress      await.Notifier

	// mu also guards these log positions.
	settled   uint64 // all live members have the entries before this position
	confirmed uint64 // earlier entries reached some member, had no recipient, or were reported as lost

	gossipedTo uint64 // earlier entries need no fallback to gossip; used only by maintain
}

func newOutgoing(b *Broadcaster) *outgoing {
	o := &outgoing{b: b, direct: b.deps.direct, feeds: make(map[uint64]*feed)}
	// Derive the first position from the clock, because receivers expect positions to keep increasing even if one
	// Broadcaster replaces another. The value grows faster than messages can be added under the rate limit.
	o.log.first = uint64(time.Now().UnixMicro()) / 64
	o.confirmed = o.log.first
	o.ctx, o.cancel = context.WithCancel(context.Background())
	o.callsCtx, o.stopCalls = context.WithCancel(o.ctx)
	return o
}

func (o *outgoing) send(payload []byte) error {
	if err := o.admit(payload); err != nil {
		return err
	}
	o.direct.ForwardToLeaves(payload)
	return nil
}

func (o *outgoing) admit(payload []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	o.updateFeedsLocked()
	if f := o.fastestLocked(); f != nil && o.isFarBehindLocked(f, now) {
		return o.direct.RefuseDirect(len(payload), f.rate)
	}
	if err := o.direct.AdmitDirect(len(payload)); err != nil {
		return err
	}
	o.addLocked(newLogEntry(payload, o.b.identity != nil, now), now)
	o.startFeedsLocked(now)
	return nil
}

func (o *outgoing) forward(messages []heldMessage) {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	o.updateFeedsLocked()
	for _, m := range messages {
		o.addLocked(newLogEntry(m.payload, o.b.identity != nil, m.born), now)
	}
	o.startFeedsLocked(now)
}

func (o *outgoing) addLocked(e logEntry, now time.Time) {
	e.mayUseDatagram = o.datagrams.take(now)
	o.log.add(e, now)
	if !o.isMaintaining {
		o.isMaintaining = o.tasks.Start(o.maintain)
	}
}

// noteDatagram charges a datagram from another node to the rate limit, which the whole cluster shares.
func (o *outgoing) noteDatagram() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.datagrams.take(time.Now())
}

// updateFeedsLocked applies membership changes. A new member gets only the messages that are added later.
func (o *outgoing) updateFeedsLocked() {
	peers := o.direct.DirectPeers()
	if peers == o.peers {
		return
	}
	o.peers = peers
	for instance, f := range o.feeds {
		if _, ok := peers.ByInstance[instance]; !ok {
			f.peer.IsAlive = false // stops its goroutine
			delete(o.feeds, instance)
		}
	}
	for instance, peer := range peers.ByInstance {
		if o.feeds[instance] == nil {
			o.feeds[instance] = &feed{next: o.log.end()}
		}
		o.feeds[instance].peer = peer
	}
	o.progress.Notify()
}

func (o *outgoing) startFeedsLocked(now time.Time) {
	needed := o.log.end()
	for _, f := range o.feeds {
		needed = min(needed, f.next)
	}
	o.log.trim(needed, now)
	o.settled = o.log.end()
	if len(o.feeds) == 0 && o.peers.ByInstance != nil {
		o.confirmed = o.log.end() // no other member is left
	}
	for _, f := range o.feeds {
		if f.next < o.log.first {
			f.dropped += int(o.log.first - f.next)
		}
		f.next = max(f.next, o.log.first)
		if !f.peer.IsAlive {
			continue
		}
		o.settled = min(o.settled, f.next)
		if f.next < o.log.end() && !f.isRunning {
			f.progressed = now
			f.isRunning = o.tasks.Start(func() { o.run(f) })
		}
	}
}

func (o *outgoing) fastestLocked() (fastest *feed) {
	for _, f := range o.feeds {
		if f.peer.IsAlive && (fastest == nil || f.next > fastest.next) {
			fastest = f
		}
	}
	return fastest
}

func (o *outgoing) isFarBehindLocked(f *feed, now time.Time) bool {
	pending := o.log.from(f.next)
	return o.log.bytesFrom(f.next) > maxLogBytes/2 || len(pending) > maxLagMessages && now.Sub(pending[0].queued) > maxLagTime
}

func (o *outgoing) maintain() {
	for isMaintaining := true; isMaintaining && await.Sleep(o.ctx, maintenanceInterval); {
		o.mu.Lock()
		now := time.Now()
		o.updateFeedsLocked()
		o.startFeedsLocked(now)
		stalled, dropped := o.stalledLocked(now), o.takeDroppedLocked()
		first := o.log.end() - uint64(len(stalled))
		isMaintaining = len(o.log.entries) > 0
		o.isMaintaining = isMaintaining
		o.mu.Unlock()

		o.gossip(stalled, first)
		for name, count := range dropped {
			o.direct.CountDropped(count)
			o.b.log.Warn("best-effort broadcasts dropped: a member was too slow or unreachable; check its load and its network",
				slog.String("peer", name), slog.Int("messages", count))
		}
	}
}

// stalledLocked returns the newest entries that an unresponsive member has not acknowledged, and that have not been
// gossiped yet.
func (o *outgoing) stalledLocked(now time.Time) []logEntry {
	from := o.log.end()
	for _, f := range o.feeds {
		if silence := now.Sub(f.progressed); f.peer.IsAlive && f.next < from && silence > stallTime+o.ackTime(f.peer) {
			from = f.next
		}
	}
	stalled := o.log.from(max(from, o.gossipedTo))
	return stalled[max(0, len(stalled)-maxRecent):]
}

func (o *outgoing) takeDroppedLocked() map[string]int {
	dropped := make(map[string]int)
	for _, f := range o.feeds {
		if f.dropped > 0 && f.peer.IsAlive {
			dropped[f.peer.Name], f.dropped = f.dropped, 0
		}
	}
	return dropped
}

// gossip gossips as many entries as the gossip budget allows. first is the position of entries[0].
func (o *outgoing) gossip(entries []logEntry, first uint64) {
	for i, e := range entries {
		if !o.direct.GossipAgain(e.payload) {
			return
		}
		o.gossipedTo = first + uint64(i) + 1
		o.b.mu.Lock()
		o.b.recent.add(e.born, e.payload)
		o.b.mu.Unlock()
	}
}

package broadcast

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Every best-effort message has one carrier. The carrier appends the message to a log, and keeps one feed per member. A
// feed consists of a position in that log and a goroutine that runs while the member is behind (carry_feed.go). It has
// at most one batch in flight. A single message is therefore sent immediately, messages that arrive during a send form
// the next batch, and a slow member delays only its own feed. If a member fails and returns, its feed resumes.
//
// A member carries its own messages. A leaf or an observer has only one feed, which hands its messages over to a member
// (carry_handover.go). A node fetches what no feed has brought it from any member (repair.go).

const (
	maintenanceInterval = 100 * time.Millisecond

	// A feed has stalled if no acknowledgment arrives within stallTime plus ackTime.
	stallTime = 400 * time.Millisecond

	// New messages are rejected while even the fastest member lags by half of the log's capacity, or by more than both
	// of these limits. The bottleneck is then the sender's own link, not a slow receiver.
	maxLagMessages = 256
	maxLagTime     = 5 * time.Second
)

// outgoing sends best-effort messages from its log. Lock order: outgoing.mu, then any lock inside the port.
type outgoing struct {
	b      *Broadcaster
	port   wiring.GossipPort
	ctx    context.Context // outlives Broadcaster.ctx, for the final drain
	cancel context.CancelFunc
	tasks  await.TaskGroup
	acks   pendingAcks

	mu            sync.Mutex
	log           messageLog
	peers         *wiring.GossipPeers
	feeds         map[uint64]*feed // keyed by instance ID, or by handoverFeed
	carriers      *rotation        // of the handover feed
	datagrams     datagramBudget
	expired       milestone // the last own message that was trimmed before its handover
	isMaintaining bool
	progress      await.Notifier

	// mu also guards these log positions.
	settled   uint64 // all live members have the entries before this position
	confirmed uint64 // earlier entries reached some member, had no recipient, or were reported as lost
}

func newOutgoing(b *Broadcaster) *outgoing {
	o := &outgoing{b: b, port: b.port, feeds: make(map[uint64]*feed), carriers: newRotation()}
	// Derive the first position from the clock, because receivers expect positions to keep increasing even if one
	// Broadcaster replaces another. The value grows faster than messages can be added under the rate limit.
	o.log.first = uint64(time.Now().UnixMicro()) / 64
	o.confirmed = o.log.first
	o.ctx, o.cancel = context.WithCancel(context.Background())
	return o
}

// admit decides whether the node may send one more message of its own.
func (o *outgoing) admit(size int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.updateFeedsLocked()
	if f := cmp.Or(o.feeds[handoverFeed], o.fastestLocked()); f != nil && o.isFarBehindLocked(f, time.Now()) {
		return o.port.Refuse(size, f.rate)
	}
	return o.port.Admit(size)
}

// add appends entries to the log, and returns the position that follows them.
func (o *outgoing) add(entries ...logEntry) (end uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	o.updateFeedsLocked()
	for _, e := range entries {
		e.mayUseDatagram = o.datagrams.take(now)
		o.log.add(e, now)
	}
	if !o.isMaintaining {
		o.isMaintaining = o.tasks.Start(o.maintain)
	}
	o.startFeedsLocked(now)
	return o.log.end()
}

// noteDatagram charges a datagram from another node to the rate limit, which the whole cluster shares.
func (o *outgoing) noteDatagram() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.datagrams.take(time.Now())
}

// updateFeedsLocked applies membership changes. A new feed starts with the first message that no member has.
func (o *outgoing) updateFeedsLocked() {
	peers := o.port.Peers()
	if peers == o.peers {
		return
	}
	o.peers = peers
	recipients := peers.ByInstance
	if !peers.IsCarrier {
		recipients = map[uint64]wiring.GossipPeer{handoverFeed: o.carriers.pick(peers)}
	}
	for instance, f := range o.feeds {
		if _, ok := recipients[instance]; !ok {
			f.peer.IsAlive = false // stops its goroutine
			delete(o.feeds, instance)
		}
	}
	for instance, peer := range recipients {
		if o.feeds[instance] == nil {
			o.feeds[instance] = &feed{next: max(o.confirmed, o.log.first), isHandover: !peers.IsCarrier}
		}
		o.feeds[instance].peer = peer
	}
	o.progress.Notify()
}

func (o *outgoing) startFeedsLocked(now time.Time) {
	if len(o.feeds) == 0 {
		o.confirmed = o.log.end() // there is no other member
	}
	for _, e := range o.log.trim(o.neededLocked(), now) {
		if o.log.first > o.confirmed && !o.peers.IsCarrier && e.account.instance == o.b.inst {
			o.expired = milestone{e.number, e.born}
			o.b.repairs.request(0)
		}
	}
	o.settled = o.log.end()
	for _, f := range o.feeds {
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

// neededLocked returns the position of the first entry that some feed has yet to send.
func (o *outgoing) neededLocked() uint64 {
	needed := o.log.end()
	for _, f := range o.feeds {
		needed = min(needed, f.next)
	}
	return needed
}

func (o *outgoing) fastestLocked() (fastest *feed) {
	for _, f := range o.feeds {
		if f.peer.IsAlive && !f.isDeaf && (fastest == nil || f.next > fastest.next) {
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
		stalled, helpers := o.stalledLocked(now)
		expired := o.log.first
		isMaintaining = len(o.log.entries) > 0
		o.isMaintaining = isMaintaining
		o.progress.Notify() // members may have become silent
		o.mu.Unlock()

		for _, peer := range stalled {
			o.port.Offer(helpers[rand.N(len(helpers))], peer)
		}
		o.giveUp(expired, "no member has acknowledged best-effort broadcasts in time; check this node's network")
	}
}

// stalledLocked returns the members that this node cannot reach now, and members that can offer them its messages
// instead. It returns a member less and less often while no message is added.
func (o *outgoing) stalledLocked(now time.Time) (stalled, helpers []wiring.GossipPeer) {
	var silent []*feed
	for _, f := range o.feeds {
		switch {
		case !f.peer.IsAlive || f.peer.IsOutdated || f.isDeaf:
		case f.next == o.log.end() || now.Sub(f.progressed) <= stallTime+o.ackTime(f.peer):
			helpers = append(helpers, f.peer)
		case now.Sub(f.helped) > max(stallTime, now.Sub(o.log.from(o.log.end() - 1)[0].queued)/2):
			silent = append(silent, f)
		}
	}
	if len(helpers) == 0 {
		return nil, nil
	}
	for _, f := range silent {
		f.helped = now
		stalled = append(stalled, f.peer)
	}
	return stalled, helpers
}

// giveUp reports the entries before position that no member has acknowledged.
func (o *outgoing) giveUp(position uint64, warning string) {
	o.mu.Lock()
	lost := int(position - min(o.confirmed, position))
	o.confirmed = max(o.confirmed, position)
	o.mu.Unlock()
	if lost > 0 {
		o.port.CountDropped(lost)
		o.b.log.Warn(warning, slog.Int("messages", lost))
	}
}

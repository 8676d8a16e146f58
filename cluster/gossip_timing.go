package cluster

import (
	"maps"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/internal/await"
)

// timing fits a node's intervals to the number of members, to its own load and to the round trips of its probes.
// A profile describes only the network.
type timing struct {
	node       *Node
	config     *memberlist.Config // the one that memberlist reads; only tuneLocked changes it then
	overloaded atomic.Bool        // see watchLoad

	mu    sync.Mutex
	trips map[string]tripSamples // by instance; guarded by mu
}

func newTiming(n *Node, config *memberlist.Config) *timing {
	return &timing{node: n, config: config, trips: make(map[string]tripSamples)}
}

const (
	smallCluster = 32  // members up to which the profile's values hold
	largeCluster = 100 // members from which intervals grow
)

// forMemberlist returns the configuration to create memberlist with, which starts no ticker for an interval of 0.
func (t *timing) forMemberlist() *memberlist.Config {
	t.config.GossipInterval = 0             // see rounds
	if t.node.settings.Leaf == LeafAlways { // its memberlist never has a peer
		t.config.ProbeInterval = 0
		t.config.PushPullInterval = 0
	}
	return t.config
}

// exchangeInterval returns the time between routine state exchanges. memberlist adds the profile's interval for each
// doubling of smallCluster.
func (t *timing) exchangeInterval() time.Duration {
	doublings := max(0, math.Ceil(math.Log2(float64(t.node.view.gossiping())/smallCluster)))
	return time.Duration(1+doublings) * t.node.settings.profile.memberlist.PushPullInterval
}

// fanout returns how many members get gossip in one round.
func (t *timing) fanout() int {
	t.node.mu.RLock()
	defer t.node.mu.RUnlock()
	return t.config.GossipNodes
}

// isOverloaded reports whether this process is short of CPU; see watchLoad.
func (t *timing) isOverloaded() bool { return t.overloaded.Load() }

// scaled lengthens an interval for a large cluster: twice at 400 members, three times at 900. Overload
// doubles it again.
func (t *timing) scaled(d time.Duration) time.Duration {
	if t.overloaded.Load() {
		d *= 2
	}
	return time.Duration(float64(d) * max(1, math.Sqrt(float64(t.node.view.gossiping())/largeCluster)))
}

// probeGrace returns how long a probe waits for a process that exists and does not answer. On a LAN that is nothing
// up to 10 members, 4 s at 100 and 8 s at 1,000: the more members, the more a false suspicion costs.
func (t *timing) probeGrace() time.Duration {
	return time.Duration(float64(4*t.node.settings.probeInterval()) * max(0, math.Log10(float64(t.node.view.gossiping()))-1))
}

// watchLoad measures how late this process runs, until the node stops. An overloaded node of a larger cluster doubts
// itself first: it gossips less, and gives suspicions and liveness checks more time. If it is too late to see
// an ack in time, it also skips most probes.
//
// It calls onResume after the process was paused.
func (t *timing) watchLoad(onResume func()) {
	n := t.node
	p := n.settings.profile
	var recent time.Duration
	for {
		period := n.settings.probeInterval()
		if n.view.gossiping() <= smallCluster { // only sleeps matter
			period = n.settings.heartbeatInterval()
		}
		due := n.ticker.After(time.Now(), period)
		if !await.Sleep(n.ctx, time.Until(due)) {
			return
		}
		runtime.Gosched()                                     // a timer skips the run queue
		lag := max(time.Since(due), time.Since(due.Round(0))) // the monotonic clock stops while a machine sleeps
		recent = max(min(lag, p.suspendThreshold), recent/2)
		overloaded := n.view.gossiping() > smallCluster && recent > n.settings.untuned.ProbeTimeout/8
		n.transport.Late.Store(overloaded && recent > n.settings.untuned.ProbeTimeout)
		was := t.overloaded.Swap(overloaded)
		if overloaded && !was {
			n.quiet.Warn("this process is starved of CPU; gossip and failure detection are slowed down", "lag", lag.Round(time.Millisecond))
		}
		if lag > p.suspendThreshold {
			// The host may be in another network now. A sleep shorter than asleep plus one period can go unnoticed.
			onResume()
			n.count(&n.stats.Sleeps)
			n.log.Warn("this process was paused, or the clock jumped", "for", lag.Round(time.Millisecond))
		}
	}
}

// tuneLocked sets suspicion and fan-out. Node.mu is held, and so is memberlist's node lock: memberlist reads these settings
// only under that lock.
//
// A suspicion lasts SuspicionMult × log10(members) probe intervals once SuspicionMult-2 members have confirmed it,
// and SuspicionMaxTimeoutMult times as long without them.
func (t *timing) tuneLocked() {
	untuned := &t.node.settings.untuned
	suspicion := untuned.SuspicionMult
	unconfirmed := untuned.SuspicionMaxTimeoutMult
	fanout := untuned.GossipNodes
	switch {
	case t.overloaded.Load():
		// SuspicionMult stays the profile's: each further confirmation would be gossip that adds to the load.
		unconfirmed = 2 * unconfirmed
		fanout = 1
	case t.node.table.Gossiping() > smallCluster:
		// The probe has been patient, and each confirmation is news for all.
		suspicion--
		unconfirmed = 2
		if t.node.table.Gossiping() > 2*largeCluster {
			fanout++
		}
	case !t.hasProbersLocked(suspicion - 1):
		unconfirmed = 1 // memberlist would wait for departed nodes and observers to confirm
	}
	t.config.SuspicionMult = suspicion
	t.config.SuspicionMaxTimeoutMult = unconfirmed
	t.config.GossipNodes = fanout
}

// hasProbersLocked reports whether memberlist holds at least count other members alive, observers excluded. Node.mu is held.
func (t *timing) hasProbersLocked(count int) bool {
	n := t.node
	for r := range n.table.Gossipers() {
		if r.Alive() && r.Name != n.name && n.table.MemberlistHolds(r.Key) {
			count--
			if count <= 0 {
				return true
			}
		}
	}
	return false
}

// tripSamples are the round trips to one instance, the latest last.
type tripSamples struct {
	took []time.Duration
	time time.Time
}

// noteRoundTrip records an answered probe of the instance key.
func (t *timing) noteRoundTrip(key string, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// memberlist reads its clock after sending, so a fast answer can seem to precede the probe.
	all := append(t.trips[key].took, max(took, time.Microsecond))
	t.trips[key] = tripSamples{slices.Delete(all, 0, max(0, len(all)-15)), time.Now()}
}

// noteLateAck records a probe whose ack came after memberlist had stopped waiting for it.
func (t *timing) noteLateAck(key string, took time.Duration) {
	t.node.adapter.lateAck.Store(new(time.Now()))
	t.noteRoundTrip(key, took)
}

// roundTrip summarizes the answered probes of the instance key, if there are any.
func (t *timing) roundTrip(key string) (RoundTrip, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, ok := t.trips[key]
	if !ok {
		return RoundTrip{}, false
	}
	count := len(s.took)
	sorted := slices.Sorted(slices.Values(s.took))
	return RoundTrip{Last: s.took[count-1], Median: sorted[count/2], Samples: count, Time: s.time}, true
}

// forgetExpiredLocked drops the round trips to the instances that the table no longer has. Node.mu is held.
func (t *timing) forgetExpiredLocked() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.trips, func(key string, _ tripSamples) bool { return t.node.table.Get(key) == nil })
}

// controlSchedule returns the pace of a new control connection to a home.
func (t *timing) controlSchedule() control.Schedule {
	pace := control.Schedule{Ticker: t.node.ticker}
	if t.node.savesPower() {
		pace.IdleInterval = restBeat
	}
	return pace
}

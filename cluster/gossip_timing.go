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

// timing adapts a node's intervals to the cluster size, the node's own load and the round-trip times of its probes. A
// profile accounts only for the type of network.
type timing struct {
	node       *Node
	config     *memberlist.Config // shared with memberlist; after startup, only tuneLocked modifies it
	overloaded atomic.Bool

	mu    sync.Mutex
	trips map[string]tripSamples // by instance; guarded by mu
}

func newTiming(n *Node, config *memberlist.Config) *timing {
	return &timing{node: n, config: config, trips: make(map[string]tripSamples)}
}

const (
	smallCluster = 32  // above this many members, a node tunes suspicions and reacts to overload
	largeCluster = 100 // intervals grow above this many members
)

// forMemberlist returns the configuration for memberlist.Create. An interval of 0 disables the corresponding ticker.
func (t *timing) forMemberlist() *memberlist.Config {
	t.config.GossipInterval = 0             // disable memberlist's gossip ticker; see rounds
	if t.node.settings.Leaf == LeafAlways { // a leaf's memberlist never has peers
		t.config.ProbeInterval = 0
		t.config.PushPullInterval = 0
	}
	return t.config
}

// exchangeInterval returns the time between periodic state exchanges. memberlist adds one PushPullInterval for each
// doubling of the cluster size beyond smallCluster.
func (t *timing) exchangeInterval() time.Duration {
	doublings := max(0, math.Ceil(math.Log2(float64(t.node.view.gossiping())/smallCluster)))
	return time.Duration(1+doublings) * t.node.settings.profile.memberlist.PushPullInterval
}

func (t *timing) fanout() int {
	t.node.mu.RLock()
	defer t.node.mu.RUnlock()
	return t.config.GossipNodes
}

func (t *timing) isOverloaded() bool { return t.overloaded.Load() }

// scaled lengthens an interval for a large cluster, by a factor of 2 at 400 members and 3 at 900. Overload doubles
// the result.
func (t *timing) scaled(d time.Duration) time.Duration {
	if t.overloaded.Load() {
		d *= 2
	}
	return time.Duration(float64(d) * max(1, math.Sqrt(float64(t.node.view.gossiping())/largeCluster)))
}

// probeGrace returns the extra time that a probe allows a peer whose process exists but does not respond. It grows with
// the cluster, as does the cost of a false suspicion. On a LAN it is zero up to 10 members, 4 s at 100 and 8 s at
// 1,000.
func (t *timing) probeGrace() time.Duration {
	return time.Duration(float64(4*t.node.settings.probeInterval()) * max(0, math.Log10(float64(t.node.view.gossiping()))-1))
}

// watchLoad measures this process's scheduling delay until the node stops. In a cluster above smallCluster, an
// overloaded node assumes that timeouts are its own fault: it gossips less, and allows more time for suspicions and
// liveness checks. If the delay exceeds the probe timeout, the node also skips most probes.
//
// watchLoad calls onResume when it detects that the process was paused.
func (t *timing) watchLoad(onResume func()) {
	n := t.node
	p := n.settings.profile
	var recent time.Duration
	for {
		period := n.settings.probeInterval()
		// In a small cluster, this loop only detects suspends, so it can run less often.
		if n.view.gossiping() <= smallCluster {
			period = n.settings.heartbeatInterval()
		}
		due := n.ticker.After(time.Now(), period)
		if !await.Sleep(n.ctx, time.Until(due)) {
			return
		}
		runtime.Gosched()                                     // include the run queue delay, which a timer wakeup bypasses
		lag := max(time.Since(due), time.Since(due.Round(0))) // the monotonic clock stops while a machine sleeps
		recent = max(min(lag, p.suspendThreshold), recent/2)
		overloaded := n.view.gossiping() > smallCluster && recent > n.settings.untuned.ProbeTimeout/8
		n.transport.Late.Store(overloaded && recent > n.settings.untuned.ProbeTimeout)
		was := t.overloaded.Swap(overloaded)
		if overloaded && !was {
			n.quiet.Warn("this process is starved of CPU; gossip and failure detection are slowed down", "lag", lag.Round(time.Millisecond))
		}
		if lag > p.suspendThreshold {
			// Report the pause, because the host may have moved to another network. A suspend shorter than
			// suspendThreshold plus one period can go undetected.
			onResume()
			n.count(&n.stats.Sleeps)
			n.log.Warn("this process was paused, or the clock jumped", "for", lag.Round(time.Millisecond))
		}
	}
}

// tuneLocked adjusts the suspicion timeouts and the gossip fan-out. Node.mu is held, and so is memberlist's node
// lock, under which memberlist reads these settings.
//
// A suspicion lasts SuspicionMult × log10(members) probe intervals once SuspicionMult-2 members have confirmed it.
// Without confirmations, it lasts SuspicionMaxTimeoutMult times as long.
func (t *timing) tuneLocked() {
	untuned := &t.node.settings.untuned
	suspicion := untuned.SuspicionMult
	unconfirmed := untuned.SuspicionMaxTimeoutMult
	fanout := untuned.GossipNodes
	switch {
	case t.overloaded.Load():
		// Extend only the timeout without confirmations. Raising SuspicionMult would require more confirmations, whose
		// gossip would add to the load.
		unconfirmed = 2 * unconfirmed
		fanout = 1
	case t.node.table.Gossiping() > smallCluster:
		// Shorten the suspicion, because the probe has already waited longer (see probeGrace). This also requires fewer
		// confirmations, each of which is gossiped to all members.
		suspicion--
		unconfirmed = 2
		if t.node.table.Gossiping() > 2*largeCluster {
			fanout++
		}
	case !t.hasProbersLocked(suspicion - 1):
		// Do not wait for confirmations, because too few live members exist to send them. memberlist would wait,
		// because its member count includes departed nodes and observers.
		unconfirmed = 1
	}
	t.config.SuspicionMult = suspicion
	t.config.SuspicionMaxTimeoutMult = unconfirmed
	t.config.GossipNodes = fanout
}

// hasProbersLocked reports whether memberlist considers at least count other members alive, excluding observers.
// Node.mu is held.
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

// tripSamples holds the recent round-trip times to one instance, oldest first.
type tripSamples struct {
	took []time.Duration
	time time.Time
}

func (t *timing) noteRoundTrip(key string, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Record at least 1 µs. memberlist reads its clock after sending, so a fast answer can seem to precede the probe.
	all := append(t.trips[key].took, max(took, time.Microsecond))
	t.trips[key] = tripSamples{slices.Delete(all, 0, max(0, len(all)-15)), time.Now()}
}

func (t *timing) noteLateAck(key string, took time.Duration) {
	t.node.adapter.lateAck.Store(new(time.Now()))
	t.noteRoundTrip(key, took)
}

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

// Node.mu is held.
func (t *timing) forgetExpiredLocked() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.trips, func(key string, _ tripSamples) bool { return t.node.table.Get(key) == nil })
}

func (t *timing) controlSchedule() control.Schedule {
	pace := control.Schedule{Ticker: t.node.ticker}
	if t.node.savesPower() {
		pace.IdleInterval = powerSaveInterval
	}
	return pace
}

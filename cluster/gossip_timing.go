package cluster

import (
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/internal/await"
)

// timing measures the node's load and the round-trip times of its probes, and tunes memberlist to them and to the
// cluster's size.
type timing struct {
	*core
	config *memberlist.Config // shared with memberlist; after startup, only tuneLocked modifies it

	mu    sync.Mutex
	trips map[string]tripSamples // by instance; guarded by mu
}

// forMemberlist returns the configuration for memberlist.Create. An interval of 0 disables the corresponding ticker.
func (t *timing) forMemberlist() *memberlist.Config {
	t.config.GossipInterval = 0        // disable memberlist's gossip ticker; see mlnet.Rounds
	if t.settings.Leaf == LeafAlways { // a leaf's memberlist never has peers
		t.config.ProbeInterval = 0
		t.config.PushPullInterval = 0
	}
	return t.config
}

func (t *timing) fanout() int {
	t.roster.RLock()
	defer t.roster.RUnlock()
	return t.config.GossipNodes
}

// watchLoad measures this process's scheduling delay until the node stops. In a cluster above SmallCluster, an
// overloaded node assumes that timeouts are its own fault: it gossips less, and allows more time for suspicions and
// liveness checks. If the delay exceeds the probe timeout, the node also skips most probes.
//
// watchLoad calls onResume when it detects that the process was paused.
func (t *timing) watchLoad(onResume func()) {
	p := t.settings.profile
	var recent time.Duration
	for {
		period := t.clock.Probe
		// In a small cluster, this loop only detects suspends, so it can run less often.
		if t.roster.Gossiping() <= part.SmallCluster {
			period = t.clock.Heartbeat
		}
		due := t.clock.After(time.Now(), period)
		if !await.Sleep(t.ctx, time.Until(due)) {
			return
		}
		runtime.Gosched()                                     // include the run queue delay, which a timer wakeup bypasses
		lag := max(time.Since(due), time.Since(due.Round(0))) // the monotonic clock stops while a machine sleeps
		recent = max(min(lag, p.suspendThreshold), recent/2)
		overloaded := t.roster.Gossiping() > part.SmallCluster && recent > t.settings.untuned.ProbeTimeout/8
		t.transport.Late.Store(overloaded && recent > t.settings.untuned.ProbeTimeout)
		was := t.clock.Overloaded.Swap(overloaded)
		if overloaded && !was {
			t.quiet.Warn("this process is starved of CPU; gossip and failure detection are slowed down", "lag", lag.Round(time.Millisecond))
		}
		if lag > p.suspendThreshold {
			// Report the pause, because the host may have moved to another network. A suspend shorter than
			// suspendThreshold plus one period can go undetected.
			onResume()
			t.count(&t.stats.Sleeps)
			t.log.Warn("this process was paused, or the clock jumped", "for", lag.Round(time.Millisecond))
		}
	}
}

// tuneLocked adjusts the suspicion timeouts and the gossip fan-out. The roster's lock is held, and so is memberlist's
// node lock, under which memberlist reads these settings.
//
// A suspicion lasts SuspicionMult × log10(members) probe intervals once SuspicionMult-2 members have confirmed it.
// Without confirmations, it lasts SuspicionMaxTimeoutMult times as long.
func (t *timing) tuneLocked() {
	untuned := &t.settings.untuned
	suspicion := untuned.SuspicionMult
	unconfirmed := untuned.SuspicionMaxTimeoutMult
	fanout := untuned.GossipNodes
	switch {
	case t.clock.Overloaded.Load():
		// Extend only the timeout without confirmations. Raising SuspicionMult would require more confirmations, whose
		// gossip would add to the load.
		unconfirmed = 2 * unconfirmed
		fanout = 1
	case t.table.Gossiping() > part.SmallCluster:
		// Shorten the suspicion, because the probe has already waited longer (see Clock.ProbeGrace). This also requires fewer
		// confirmations, each of which is gossiped to all members.
		suspicion--
		unconfirmed = 2
		if t.table.Gossiping() > 2*part.LargeCluster {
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
func (t *timing) hasProbersLocked(count int) bool {
	for r := range t.table.Gossipers() {
		if r.Alive() && r.Name != t.name && t.table.MemberlistHolds(r.Key) {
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
	t.adapter.LateAck.Store(new(time.Now()))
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

func (t *timing) forgetExpiredLocked() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.trips, func(key string, _ tripSamples) bool { return t.table.Get(key) == nil })
}

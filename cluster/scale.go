package cluster

import (
	"math"
	"runtime"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// This file fits a node's timings to the number of members and to its own load. A profile describes only the network.

const (
	smallCluster = 32  // members up to which the profile's values hold
	largeCluster = 100 // members from which intervals grow
)

// scaled lengthens an interval for a large cluster: twice at 400 members, three times at 900. Overload
// doubles it again.
func (n *Node) scaled(d time.Duration) time.Duration {
	if n.overloaded.Load() {
		d *= 2
	}
	return time.Duration(float64(d) * max(1, math.Sqrt(float64(n.members.Load())/largeCluster)))
}

// patience returns how long a probe waits for a process that exists and does not answer. On a LAN that is nothing
// up to 10 members, 4 s at 100 and 8 s at 1,000: the more members, the more a false suspicion costs.
func (n *Node) patience() time.Duration {
	return time.Duration(float64(4*n.config.ProbeInterval) * max(0, math.Log10(float64(n.members.Load()))-1))
}

// watchLoad measures how late this process runs, until n.ctx ends. An overloaded node of a larger cluster doubts
// itself first: it gossips less, and gives suspicions and liveness checks more time. If it is too late to see
// an ack in time, it also skips most probes.
func (n *Node) watchLoad() {
	p, recent := n.settings.profile, time.Duration(0)
	for {
		due := time.Now().Add(n.untuned.ProbeInterval)
		if !await.Sleep(n.ctx, n.untuned.ProbeInterval) {
			return
		}
		runtime.Gosched()                                     // a timer skips the run queue
		lag := max(time.Since(due), time.Since(due.Round(0))) // the monotonic clock stops while a machine sleeps
		recent = max(min(lag, p.asleep), recent/2)
		overloaded := n.members.Load() > smallCluster && recent > n.untuned.ProbeTimeout/8
		n.transport.Late.Store(overloaded && recent > n.untuned.ProbeTimeout)
		if was := n.overloaded.Swap(overloaded); overloaded && !was {
			n.quiet.Warn("this process is short of CPU; it gossips less and detects failures later", "lag", lag.Round(time.Millisecond))
		}
		if lag > p.asleep {
			n.count(&n.stats.Sleeps)
			n.log.Warn("this process was stopped for a while, or the clock jumped", "for", lag.Round(time.Millisecond))
		}
	}
}

// tune sets suspicion and fan-out. n.mu is held, and so is memberlist's node lock: memberlist reads these settings
// only under that lock.
//
// A suspicion lasts SuspicionMult × log10(members) probe intervals once SuspicionMult-2 members have confirmed it,
// and SuspicionMaxTimeoutMult times as long without them.
func (n *Node) tune() {
	suspicion, unconfirmed, fanout := n.untuned.SuspicionMult, n.untuned.SuspicionMaxTimeoutMult, n.untuned.GossipNodes
	switch {
	case n.overloaded.Load():
		// SuspicionMult stays the profile's: each further confirmation would be gossip that adds to the load.
		unconfirmed, fanout = 2*unconfirmed, 1
	case n.table.Gossiping() > smallCluster:
		// The probe has been patient, and each confirmation is news for all.
		suspicion, unconfirmed = suspicion-1, 2
		if n.table.Gossiping() > 2*largeCluster {
			fanout++
		}
	case !n.hasProbers(suspicion - 1):
		unconfirmed = 1 // memberlist would wait for departed nodes and observers to confirm
	}
	n.config.SuspicionMult, n.config.SuspicionMaxTimeoutMult, n.config.GossipNodes = suspicion, unconfirmed, fanout
}

// hasProbers reports whether memberlist holds at least count other members alive, observers excluded.
func (n *Node) hasProbers(count int) bool {
	for r := range n.table.Listed() {
		if r.Alive() && r.Name != n.name && n.table.MemberlistHolds(r.Key) {
			if count--; count <= 0 {
				return true
			}
		}
	}
	return false
}

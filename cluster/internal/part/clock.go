package part

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	SmallCluster = 32  // above this many members, a node tunes suspicions and reacts to overload
	LargeCluster = 100 // intervals grow above this many members

	// SpreadIntervals is the time that gossip needs to reach all members, in gossip intervals.
	SpreadIntervals = 5

	// ReloadInterval is how often a node rereads its identity, and so how soon a new policy may apply.
	ReloadInterval = 10 * time.Second
)

// Clock holds the intervals of a node's profile, which accounts only for the type of network. It adapts them to the size
// of the cluster and to the node's load.
type Clock struct {
	await.AlignedTicker // lets periodic work share its wakeups with memberlist's probes

	Gossip    time.Duration // between gossip rounds
	Probe     time.Duration // between memberlist's probes
	Heartbeat time.Duration // between heartbeats on a control connection, which closes after 2.5 silent intervals
	Exchange  time.Duration // between periodic state exchanges in a small cluster
	Suspicion time.Duration // how long a suspected member of a small cluster has to refute the suspicion
	Stream    time.Duration // timeout of a stream to a gossip port
	Query     time.Duration // timeout of a query in a packet
	JoinGrace time.Duration // how long a join waits for other nodes once one has admitted this node

	Roster     *roster.Roster
	Overloaded atomic.Bool // the process is starved of CPU
}

// Scaled lengthens an interval for a large cluster, by a factor of 2 at 400 members and 3 at 900. Overload doubles
// the result.
func (c *Clock) Scaled(d time.Duration) time.Duration {
	if c.Overloaded.Load() {
		d *= 2
	}
	return time.Duration(float64(d) * max(1, math.Sqrt(float64(c.Roster.Gossiping())/LargeCluster)))
}

// ProbeGrace returns the extra time that a probe allows a peer whose process exists but does not respond. It grows with
// the cluster, as does the cost of a false suspicion. On a LAN it is zero up to 10 members, 4 s at 100 and 8 s at
// 1,000.
func (c *Clock) ProbeGrace() time.Duration {
	return time.Duration(float64(4*c.Probe) * max(0, math.Log10(float64(c.Roster.Gossiping()))-1))
}

// ExchangeInterval returns the time between periodic state exchanges. memberlist adds one PushPullInterval for each
// doubling of the cluster size beyond SmallCluster.
func (c *Clock) ExchangeInterval() time.Duration {
	doublings := max(0, math.Ceil(math.Log2(float64(c.Roster.Gossiping())/SmallCluster)))
	return time.Duration(1+doublings) * c.Exchange
}

package netconn

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// activeRate is from how many bytes a second prompt acknowledgements are a sign of life. The kernel of a frozen
// process gives them too, but at this rate not for long: its buffer fills.
const activeRate = 4 << 10

// activity remembers when the peer of a Conn last showed life. It samples counters, so Read and Write need no clock.
type activity struct {
	broken atomic.Bool // a Read or Write has failed

	mu                     sync.Mutex
	received, acknowledged uint64 // at the last sample
	sampled                time.Time
	moved                  time.Time // the sample after which bytes last moved
}

// lastActive takes a sample, and returns a time since which the peer has shown life, or zero.
func (c *Conn) lastActive() time.Time {
	m := &c.activity
	m.mu.Lock()
	defer m.mu.Unlock()
	elapsed := time.Since(m.sampled)
	if elapsed < watchInterval/2 { // too short for a rate
		return m.moved
	}
	received, progress := c.received.Load(), sp.ProgressOf(c.socket)
	taken := progress.Acknowledged - min(m.acknowledged, progress.Acknowledged)
	isSlowTransfer := taken > 0 && progress.Pending > 0
	isFastTransfer := !c.spliced && float64(taken) >= activeRate*elapsed.Seconds()
	if received != m.received || isSlowTransfer || isFastTransfer {
		m.moved = m.sampled
	}
	m.received, m.acknowledged, m.sampled = received, progress.Acknowledged, time.Now()
	return m.moved
}

// lastActivity is an underlay.ActivitySource.
func (n *Network) lastActivity(node string, instance uint64) (last time.Time) {
	for _, c := range n.allConns() {
		if c.remote.Node != node || c.life.instance != instance || c.activity.broken.Load() {
			continue
		}
		if moved := c.lastActive(); moved.After(last) {
			last = moved
		}
	}
	return last
}

package netconn

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// activeRate is the rate in bytes per second above which TCP acknowledgments show that the peer is alive. The kernel of
// a frozen process also acknowledges data, but at this rate it soon stops because its buffer is full.
const activeRate = 4 << 10

// activity tracks when the peer of a Conn was last active. It samples counters, so Read and Write do not have to read
// the clock.
type activity struct {
	broken atomic.Bool // a Read or Write has failed

	mu                     sync.Mutex
	received, acknowledged uint64 // byte counts at the last sample
	sampled                time.Time
	moved                  time.Time // start of the last sampling interval with activity
}

// lastActive takes a sample, and returns a lower bound on when the peer was last active, or the zero time.
func (c *Conn) lastActive() time.Time {
	m := &c.activity
	m.mu.Lock()
	defer m.mu.Unlock()
	elapsed := time.Since(m.sampled)
	if elapsed < watchInterval/2 { // too short to measure a rate
		return m.moved
	}
	received, progress := c.received.Load(), c.progress()
	taken := progress.Acknowledged - min(m.acknowledged, progress.Acknowledged)
	isSlowTransfer := taken > 0 && progress.Pending > 0
	isFastTransfer := !c.spliced && float64(taken) >= activeRate*elapsed.Seconds()
	if received != m.received || isSlowTransfer || isFastTransfer {
		m.moved = m.sampled
	}
	m.received, m.acknowledged, m.sampled = received, progress.Acknowledged, time.Now()
	return m.moved
}

// lastActivity implements underlay.ActivitySource.
func (n *Network) lastActivity(node string, instance uint64) (last time.Time) {
	for _, c := range n.allConns() {
		if c.remote.Node != node || c.liveness.instance != instance || c.activity.broken.Load() {
			continue
		}
		if moved := c.lastActive(); moved.After(last) {
			last = moved
		}
	}
	return last
}

// progress reports how much of the written data has been transferred. It is zero if that is unknown.
func (c *Conn) progress() underlay.Progress {
	progress, _ := tcp.Progress(c.socket)
	return progress
}

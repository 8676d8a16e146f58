package control

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

type Schedule struct {
	Ticker await.AlignedTicker

	// IdleInterval, if not 0, is a longer heartbeat interval that applies as long as every heartbeat is echoed. It
	// must have been announced to the peer. It does not extend the echo timeout.
	IdleInterval time.Duration
}

// SetSchedule must be called before Run.
func (c *Conn) SetSchedule(schedule Schedule) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.schedule = schedule
}

// Check requests an early heartbeat on a connection that is using its IdleInterval. The heartbeat is sent as soon as
// one normal interval has passed since the previous one.
func (c *Conn) Check() { await.Signal(c.checks) }

// IsLate reports whether the echo of this end's heartbeat is overdue. The link may be congested or down.
func (c *Conn) IsLate() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.asked.IsZero() && min(time.Since(c.asked), time.Since(c.heard)) >= c.echoTimeLocked()
}

// echoTimeLocked requires c.mu.
func (c *Conn) echoTimeLocked() time.Duration { return c.heartbeat/4 + 3*c.roundTrip }

func (c *Conn) intervalLocked() time.Duration {
	if c.asked.IsZero() {
		return max(c.heartbeat, c.schedule.IdleInterval)
	}
	return c.heartbeat
}

func (c *Conn) resetReadDeadlineLocked() {
	c.silence = 5*c.intervalLocked()/2 + 4*c.roundTrip
	_ = c.conn.SetReadDeadline(time.Now().Add(c.silence))
}

// sendHeartbeats sends the first heartbeat immediately, to tell the peer the round-trip time.
func (c *Conn) sendHeartbeats(late func(), ended <-chan struct{}) {
	for {
		sent := time.Now()
		select {
		case <-c.sendHeartbeat():
		case <-ended:
			return
		}
		if c.IsLate() {
			late()
		}
		if !c.awaitNextHeartbeat(sent, ended) {
			return
		}
	}
}

// awaitNextHeartbeat returns false if the connection closes first. sent is the time of the previous heartbeat.
func (c *Conn) awaitNextHeartbeat(sent time.Time, ended <-chan struct{}) bool {
	c.mu.Lock()
	heartbeat, interval, ticker := c.heartbeat, c.intervalLocked(), c.schedule.Ticker
	c.mu.Unlock()
	for {
		select {
		case <-time.After(time.Until(ticker.After(sent, interval))):
			return true
		case <-c.checks:
			interval = heartbeat
		case <-ended:
			return false
		}
	}
}

// sendHeartbeat queues a heartbeat, and returns a channel that fires when its echo has arrived or is overdue.
func (c *Conn) sendHeartbeat() <-chan time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	// If an echo is outstanding, keep measuring from the first unanswered heartbeat.
	if c.asked.IsZero() {
		c.asked = time.Now()
		if c.schedule.IdleInterval > 0 { // the pending read still has the deadline for the idle interval
			c.resetReadDeadlineLocked()
		}
	}
	c.queue = AppendFrame(c.queue, wire.FrameHeartbeat, wire.Heartbeat(c.roundTrip))
	c.Wake()
	c.echoWait = time.NewTimer(min(c.echoTimeLocked(), c.heartbeat))
	return c.echoWait.C
}

func (c *Conn) noteHeartbeat(roundTrip time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.roundTrip, c.echo = min(roundTrip, maxRoundTrip), true
	c.Wake()
}

// noteEcho updates the round-trip time. It adopts a higher value immediately but a lower one gradually, because a
// congested link drains occasionally.
func (c *Conn) noteEcho() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.asked.IsZero() {
		c.roundTrip = min(max(time.Since(c.asked), c.roundTrip*3/4), maxRoundTrip)
		c.asked = time.Time{}
		c.echoWait.Reset(0) // fire instead of stopping, because a stopped timer still wakes the process at its original time
	}
}

package control

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// Schedule says when the end that beats does so.
type Schedule struct {
	Ticker await.AlignedTicker

	// IdleInterval, if not 0, is the time between beats for as long as each gets its echo. The peer must have been told it.
	// An echo has no more time than without it.
	IdleInterval time.Duration
}

// SetSchedule precedes Run.
func (c *Conn) SetSchedule(schedule Schedule) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.schedule = schedule
}

// Check makes an end that rests beat now, or one beat after its last. Any other end beats that often anyway.
func (c *Conn) Check() { await.Signal(c.checks) }

// IsLate reports whether the echo of this end's beat is overdue. The way may be full, or gone.
func (c *Conn) IsLate() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.asked.IsZero() && min(time.Since(c.asked), time.Since(c.heard)) >= c.echoTimeLocked()
}

// echoTimeLocked is how long an echo may take. c.mu is held.
func (c *Conn) echoTimeLocked() time.Duration { return c.heartbeat/4 + 3*c.roundTrip }

// intervalLocked returns the time between beats.
func (c *Conn) intervalLocked() time.Duration {
	if c.asked.IsZero() {
		// The last beat has had its echo, so this end may rest.
		return max(c.heartbeat, c.schedule.IdleInterval)
	}
	return c.heartbeat
}

// resetReadDeadlineLocked sets the time within which the next byte must arrive.
func (c *Conn) resetReadDeadlineLocked() {
	c.silence = 5*c.intervalLocked()/2 + 4*c.roundTrip
	_ = c.conn.SetReadDeadline(time.Now().Add(c.silence))
}

// sendHeartbeats sends a beat at once, which tells the peer the round trip, and then regularly.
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

// awaitNextHeartbeat waits until the beat after the one at sent is due. It returns false if the connection ends first.
func (c *Conn) awaitNextHeartbeat(sent time.Time, ended <-chan struct{}) bool {
	c.mu.Lock()
	heartbeat, interval, ticker := c.heartbeat, c.intervalLocked(), c.schedule.Ticker
	c.mu.Unlock()
	for {
		select {
		case <-time.After(time.Until(ticker.After(sent, interval))):
			return true
		case <-c.checks:
			// The rest is cut short.
			interval = heartbeat
		case <-ended:
			return false
		}
	}
}

// sendHeartbeat queues a beat, and returns a channel that has a value when its echo has come or is overdue.
func (c *Conn) sendHeartbeat() <-chan time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	// While an echo is missing, the time counts from the first beat without one.
	if c.asked.IsZero() {
		c.asked = time.Now()
		if c.schedule.IdleInterval > 0 { // the reader has begun to wait with the limit of a rest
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

// noteEcho takes a longer round trip at once, and a shorter one slowly: a full link empties now and then.
func (c *Conn) noteEcho() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.asked.IsZero() {
		c.roundTrip = min(max(time.Since(c.asked), c.roundTrip*3/4), maxRoundTrip)
		c.asked = time.Time{}
		c.echoWait.Reset(0) // a stopped timer stays with the runtime, which still wakes the process at its time
	}
}

package broadcast

import (
	"context"
	"time"
)

const (
	// drainSilence is how long a drain waits if no member acknowledges anything.
	drainSilence = time.Second

	// drainGrace is how much longer a drain waits after one member has received all messages. That member can pass them
	// on to the rest.
	drainGrace = 250 * time.Millisecond
)

// drain waits until the live members have acknowledged the messages that are in the log now. It gives up after
// drainSilence or drainGrace. It returns the log position that follows those messages.
func (o *outgoing) drain(ctx context.Context) (target uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	target = o.log.end()
	var firstDone time.Time
	for len(o.log.entries) > 0 && ctx.Err() == nil {
		now := time.Now()
		o.updateFeedsLocked()
		o.startFeedsLocked(now)
		if o.settled >= target {
			break
		}
		if o.confirmed >= target && firstDone.IsZero() {
			firstDone = now
		}
		if !firstDone.IsZero() && now.Sub(firstDone) > drainGrace || o.isSilentLocked(now) {
			break
		}
		progress := o.progress.Next()
		o.mu.Unlock()
		select {
		case <-progress:
		case <-time.After(maintenanceInterval / 2):
		case <-ctx.Done():
		}
		o.mu.Lock()
	}
	return target
}

func (o *outgoing) isSilentLocked(now time.Time) bool {
	for _, f := range o.feeds {
		limit := drainSilence + o.ackTime(f.peer)
		if f.isHandover {
			limit += 2*handoverTimeout + handoverTrips*o.ackTime(f.peer) // time to try other members
		}
		if f.peer.IsAlive && !f.isDeaf && now.Sub(f.progressed) < limit {
			return false
		}
	}
	return true
}

// finish drains the log at shutdown.
func (o *outgoing) finish(ctx context.Context) {
	o.giveUp(o.drain(ctx), "stopping before any member has acknowledged the latest best-effort broadcasts; they may be lost")
}

func (o *outgoing) close() {
	ctx, cancel := context.WithTimeout(o.ctx, drainSilence)
	defer cancel()
	o.finish(ctx)
	o.tasks.Close()
	o.cancel()
	o.tasks.Wait()
}

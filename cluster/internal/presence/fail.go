package presence

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// This file decides when an instance that no home reports is listed as failed.

// Grace returns how long an instance stays alive after the last home has stopped reporting it. That gives a leaf time
// to find another home.
func (t *Tracker) Grace() time.Duration { return 3 * t.Clock.Heartbeat / 2 }

// FailUnlessReportedLocked marks a live instance as failed after the grace period, unless a home reports it as alive by
// then.
func (t *Tracker) FailUnlessReportedLocked(key string) {
	if _, waits := t.unreported[key]; waits || !t.Table.Get(key).Alive() || t.IsReportedAliveLocked(key) {
		return
	}
	t.unreported[key] = 0
	if !t.failing {
		t.failing = t.Go(t.failUnreported)
	}
}

// failUnreported marks an instance as failed once no home has reported it as alive for the grace period. It returns
// when no such instances remain.
func (t *Tracker) failUnreported() {
	// Count the grace period in steps, so that a stall of this process uses up only one step. The first step may be
	// partial, and does not count.
	const steps = 12
	for await.Sleep(t.Ctx, t.Grace()/steps) {
		t.Roster.Lock()
		for key := range t.unreported {
			t.unreported[key]++
			if t.IsReportedAliveLocked(key) {
				delete(t.unreported, key)
			} else if t.unreported[key] > steps {
				delete(t.unreported, key)
				t.failUnheardLocked(key)
			}
		}
		t.failing = len(t.unreported) > 0
		done := !t.failing
		t.Roster.Unlock()
		if done {
			return
		}
	}
}

// A leaf normally counts as alive while a home reports it. Direct traffic from the leaf counts too, as do its answers
// to probes from the same site. Losing a home or an uplink therefore does not mark a working peer as failed.

const (
	// silentHeartbeats is the number of heartbeat intervals without direct traffic after which an instance that no home
	// reports is marked as failed.
	silentHeartbeats = 4

	// returnTime is how long after an instance's last direct traffic the node still expects it to return soon.
	returnTime = time.Minute

	// neighborCheckSpacing is multiplied by the number of instances that listenFor monitors to give the minimum
	// interval between checks of each. It spreads out the handshakes in a large site.
	neighborCheckSpacing = 100 * time.Millisecond
)

// failUnheardLocked is called when no home reports an instance as alive. It marks the instance as failed, unless direct
// traffic shows that it is alive.
func (t *Tracker) failUnheardLocked(key string) {
	r := t.Table.Get(key)
	cutOff := t.Roster.IsLeaf() && !t.conns.IsOnlineLocked()
	switch {
	case !r.Alive() || !t.Roster.ReliesOnHomesLocked(r) || t.listening[key] != nil:
		// The instance is already down, or memberlist or listenFor determines its liveness.
	case r.Observer || !r.Leaf && !cutOff:
		// An observer fails immediately, as does a member whose failure a responsive home has confirmed.
		t.Roster.StoreLocked(r.With(roster.Failed))
	default:
		// The instance may still be reachable directly, if it is a leaf or if this node has lost its own homes.
		ctx, stop := context.WithCancel(t.Ctx)
		t.listening[key] = stop
		t.Go(func() { t.listenFor(ctx, r, cutOff) })
	}
}

func (t *Tracker) stopListeningLocked(key string) {
	if stop := t.listening[key]; stop != nil {
		stop()
		delete(t.listening, key)
	}
}

// listenFor determines r's liveness from direct traffic until stopListeningLocked is called. cutOff means that this
// node has no responsive home. To detect a crash quickly, the first check counts only traffic from the grace period,
// and dials r only if cutOff is set.
func (t *Tracker) listenFor(ctx context.Context, r *roster.Record, cutOff bool) {
	isNeighbor := func() bool { return r.Leaf && t.Roster.IsLeaf() && t.dialer.IsNeighbor(ctx, r) }
	isHeard := func() bool { return t.dialer.HasHeard(r, silentHeartbeats*t.Clock.Heartbeat) }
	alive := t.dialer.HasHeard(r, t.Grace()) || cutOff && isNeighbor()
	for {
		heardLately := t.dialer.HasHeard(r, returnTime)
		delay := t.applyDirectEvidence(ctx, r.Key, alive, heardLately)
		if !await.Sleep(ctx, delay) {
			return
		}
		if !alive && !heardLately {
			// The instance is unlikely to return soon, so a leaf in sleep mode checks it less often.
			t.Pause(ctx, isHeard)
		}
		alive = isHeard() || isNeighbor()
	}
}

// applyDirectEvidence marks an instance as alive or failed, and returns the delay until the next check. A leaf without a
// home keeps checking failed neighbors, because no other node would report their return.
func (t *Tracker) applyDirectEvidence(ctx context.Context, key string, alive, heardLately bool) time.Duration {
	t.Roster.Lock()
	defer t.Roster.Unlock()
	switch r := t.Table.Get(key); {
	case ctx.Err() != nil:
		// stopListeningLocked was called during the check.
	case r == nil || r.Status == roster.Left || r.CertificateErr != nil || !t.Roster.ReliesOnHomesLocked(r) || t.IsReportedAliveLocked(key):
		// The instance is permanently gone, or memberlist or a home determines its liveness again.
		t.stopListeningLocked(key)
	case alive && !t.Roster.IsReplacedLocked(r):
		if !r.Alive() {
			t.Roster.ApplyLocked(r.With(roster.Alive))
		}
	default:
		if r.Alive() {
			t.Roster.StoreLocked(r.With(roster.Failed))
		}
		if !r.Leaf || !t.conns.IsHomelessLocked() || len(t.dialer.Candidates(r)) == 0 && !heardLately {
			// A home will report the instance's return, or this node has no way to detect it.
			t.stopListeningLocked(key)
		}
	}
	return pace.Jitter(max(t.Clock.Heartbeat, time.Duration(len(t.listening))*neighborCheckSpacing))
}

package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file implements joining as a leaf. The first home is a seed, or a member that the seed refers the leaf to.

// joinAtSeed joins the cluster as a leaf. It returns once the leaf has the member list.
func (h *homes) joinAtSeed(ctx context.Context, seed netip.AddrPort) error {
	n := h.node
	release, err := h.lockSeed(ctx, seed)
	if err != nil {
		return err
	}
	defer release()
	n.mu.RLock()
	admitted, online := h.admitted, h.isOnlineLocked()
	n.mu.RUnlock()
	listed := h.candidatesAt(seed)
	if admitted && (len(listed) > 0 && !online || slices.ContainsFunc(listed, (*roster.Record).Alive)) {
		// Do not dial the seed, because maintain already dials live members, and also failed ones while no home
		// responds.
		return h.awaitKnownSeed(ctx, seed)
	}
	n.mu.Lock()
	if h.joining == 0 {
		h.wasAlone = n.view.isAlone()
	}
	h.joining++
	n.mu.Unlock()
	defer h.endJoinAtSeed()
	var hc *homeConn
	err = n.joiner.tryWithOthers(ctx, seed, func(addr netip.AddrPort) error {
		mlnet.ExtendDeadline(ctx, attemptTime)
		return repeatStep(ctx, func() (err error) {
			hc, err = h.connect(ctx, nil, addr, func() {})
			return err
		})
	})
	if err == errAlreadyHome {
		return h.awaitList(ctx, nil)
	}
	if err == nil {
		err = h.awaitList(ctx, hc)
	}
	if err == nil {
		h.spreadFromSeed(hc)
	}
	return err
}

// lockSeed prevents a join and the rejoin loop from connecting to the same seed concurrently. A home replaces an
// instance's connection with a newer one, so on a high-latency link each attempt would close the other's.
func (h *homes) lockSeed(ctx context.Context, seed netip.AddrPort) (release func(), err error) {
	done := make(chan struct{})
	for {
		other, isTaken := h.seedLocks.LoadOrStore(seed, done)
		if !isTaken {
			return func() {
				h.seedLocks.Delete(seed)
				close(done)
			}, nil
		}
		// Waiting does not count against this attempt's timeout. The wait is bounded, because the other attempt times
		// out.
		mlnet.ExtendDeadline(ctx, 2*attemptGap)
		select {
		case <-other.(chan struct{}):
		case <-time.After(attemptGap):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (h *homes) candidatesAt(addr netip.AddrPort) []*roster.Record {
	return slices.DeleteFunc(h.node.homeCandidates(), func(r *roster.Record) bool { return !slices.Contains(h.node.dialer.Candidates(r), addr) })
}

// awaitKnownSeed completes a join at a seed that is already in the member list.
func (h *homes) awaitKnownSeed(ctx context.Context, seed netip.AddrPort) error {
	if err := h.awaitList(ctx, nil); err != nil {
		return err
	}
	if !slices.ContainsFunc(h.candidatesAt(seed), (*roster.Record).Alive) {
		return errors.New("this leaf's homes do not list it as alive")
	}
	return nil
}

// endJoinAtSeed turns the node back into a member if no seed has accepted it as a leaf. Its next join then starts
// with a dial-back check.
func (h *homes) endJoinAtSeed() {
	n := h.node
	_ = n.publisher.update("cease to be a leaf", func() error { // on error, the node is stopping or remains a leaf
		h.joining--
		if h.joining > 0 || h.admitted || n.settings.Leaf == LeafAlways {
			// Another seed may still accept this leaf, one already has, or the node must stay a leaf.
			return nil
		}
		if h.wasAlone {
			// Mark any nodes from a partial member list as failed. If they stayed alive, the next join would skip the
			// dial-back check.
			for _, r := range slices.Collect(n.table.All()) {
				if r.Key != n.key {
					n.markFailedLocked(r.Key)
				}
			}
		}
		return n.reachability.setLeafLocked(false)
	})
}

// awaitList waits until any home has sent its full member list. If hc is not nil, it extends ctx's deadline for as
// long as a home is connected.
func (h *homes) awaitList(ctx context.Context, hc *homeConn) error {
	for {
		h.node.mu.RLock()
		changed := h.node.presence.nextChange()
		listed := slices.ContainsFunc(h.conns, func(hc *homeConn) bool { return hc.listed })
		lost := hc != nil && len(h.conns) == 0
		h.node.mu.RUnlock()
		switch {
		case listed:
			return nil
		case lost:
			return ErrHungUp
		case hc != nil: // safe to keep waiting, because a silent connection times out
			mlnet.ExtendDeadline(ctx, 2*attemptGap)
		}
		select {
		case <-changed:
		case <-time.After(attemptGap):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// spreadFromSeed marks a seed as a temporary home, unless the leaf would have chosen it anyway. Otherwise, the seed
// would be a home of all leaves.
func (h *homes) spreadFromSeed(hc *homeConn) {
	n := h.node
	candidates := slices.DeleteFunc(h.node.homeCandidates(), func(r *roster.Record) bool { return !r.Alive() })
	rank := slices.IndexFunc(candidates, func(r *roster.Record) bool { return r.Name == hc.name })
	n.mu.Lock()
	defer n.mu.Unlock()
	hc.temporary = rank >= wantedHomes && !n.settings.Observer
	h.wake()
}

// After servers restart with new addresses or empty disks, a leaf may be the only node that knows them all. The leaf
// then dials them itself, and introduces homes that do not list each other.

// mustDial reports whether this leaf must itself redial a member that departed at the given time. It returns false if
// one of the leaf's homes was running at that time, because that home already dials the member.
func (h *homes) mustDial(name string, failed bool, since time.Time) bool {
	// The margin covers the delay of failure detection, and small offsets of the clocks.
	const margin = time.Minute
	n := h.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	if len(h.conns) == 0 {
		return !failed // maintain dials the failed members while the leaf has no home
	}
	for _, hc := range h.conns {
		home := n.table.Current(hc.name)
		if home != nil && n.table.Current(name) != nil && since.Sub(time.UnixMilli(int64(home.Epoch))) > margin {
			return false
		}
	}
	return true
}

var introductionRate = pace.Rate{Every: 4 * time.Second, Burst: 2}

// introduce sends each home the signed records of the other homes that it does not list as alive. A home verifies
// such a record by dialing the node, and then exchanges state with it. introduce reports whether any home is unaware
// of another.
func (h *homes) introduce() (apart bool) {
	h.node.mu.RLock()
	defer h.node.mu.RUnlock()
	return h.introduceLocked()
}

// Node.mu is held.
func (h *homes) introduceLocked() (apart bool) {
	n := h.node
	// A home's instance is known only after it has sent its list.
	instanceOf := func(hc *homeConn) *roster.Record {
		if r := n.table.Current(hc.name); hc.listed && !hc.conn.IsLate() && r.Alive() && hc.reportsAlive[r.Key] {
			return r
		}
		return nil
	}
	for _, hc := range h.conns {
		for _, otherConn := range h.conns {
			home, other := instanceOf(hc), instanceOf(otherConn)
			if home == nil || other == nil || hc.reportsAlive[other.Key] {
				continue
			}
			apart = true
			if n.limiter.Allow("introduce "+home.Key+other.Key, introductionRate) {
				hc.conn.Send(wire.FrameMsg, wire.Addressed(home.Key, wire.UserMsg(wire.MsgRecord, other.Raw)))
			}
		}
	}
	return apart
}

package leaf

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// This file implements joining as a leaf. The first home is a seed, or a member that the seed refers the leaf to.

// Join joins the cluster as a leaf. It returns once the leaf has the member list. If it has to dial the seed, it calls
// begin first and end afterward.
func (l *Leaf) Join(ctx context.Context, seed netip.AddrPort, begin func() (end func())) error {
	release, err := l.lockSeed(ctx, seed)
	if err != nil {
		return err
	}
	defer release()
	l.Roster.RLock()
	admitted, online := l.admitted, l.Conns.IsOnlineLocked()
	l.Roster.RUnlock()
	listed := l.candidatesAt(seed)
	if admitted && (len(listed) > 0 && !online || slices.ContainsFunc(listed, (*roster.Record).Alive)) {
		// Do not dial the seed, because Run already dials live members, and also failed ones while no home responds.
		return l.awaitKnownSeed(ctx, seed)
	}
	defer begin()()
	var hc *uplink
	err = l.Dialer.TryWithOthers(ctx, seed, func(addr netip.AddrPort) error {
		mlnet.ExtendDeadline(ctx, homeconn.DialTime)
		return mlnet.RepeatStep(ctx, func() (err error) {
			hc, err = l.connect(ctx, nil, addr, func() {})
			return err
		})
	})
	if err == homeconn.ErrAlreadyHome {
		return l.awaitList(ctx, nil)
	}
	if err == nil {
		err = l.awaitList(ctx, hc)
	}
	if err == nil {
		l.spreadFromSeed(hc)
	}
	return err
}

// lockSeed prevents a join and the rejoin loop from connecting to the same seed concurrently. A home replaces an
// instance's connection with a newer one, so on a high-latency link each attempt would close the other's.
func (l *Leaf) lockSeed(ctx context.Context, seed netip.AddrPort) (release func(), err error) {
	done := make(chan struct{})
	for {
		other, isTaken := l.seedLocks.LoadOrStore(seed, done)
		if !isTaken {
			return func() {
				l.seedLocks.Delete(seed)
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

func (l *Leaf) candidatesAt(addr netip.AddrPort) []*roster.Record {
	return slices.DeleteFunc(l.Conns.Candidates(), func(r *roster.Record) bool { return !slices.Contains(l.Dialer.Candidates(r), addr) })
}

// awaitKnownSeed completes a join at a seed that is already in the member list.
func (l *Leaf) awaitKnownSeed(ctx context.Context, seed netip.AddrPort) error {
	if err := l.awaitList(ctx, nil); err != nil {
		return err
	}
	if !slices.ContainsFunc(l.candidatesAt(seed), (*roster.Record).Alive) {
		return errors.New("this leaf's homes do not list it as alive")
	}
	return nil
}

// awaitList waits until any home has sent its full member list. If hc is not nil, it extends ctx's deadline for as
// long as a home is connected.
func (l *Leaf) awaitList(ctx context.Context, hc *uplink) error {
	for {
		l.Roster.RLock()
		changed := l.Conns.Changed.Next()
		listed := slices.ContainsFunc(l.uplinks, func(hc *uplink) bool { return hc.Listed })
		lost := hc != nil && len(l.uplinks) == 0
		l.Roster.RUnlock()
		switch {
		case listed:
			return nil
		case lost:
			return mlnet.ErrHungUp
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
func (l *Leaf) spreadFromSeed(hc *uplink) {
	candidates := l.Conns.LiveCandidates()
	rank := slices.IndexFunc(candidates, func(r *roster.Record) bool { return r.Name == hc.Name })
	l.Roster.Lock()
	defer l.Roster.Unlock()
	hc.temporary = rank >= wantedHomes && !l.Observer
	l.wake()
}

//go:build integration

package seeds

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
)

// P6 bounds the recovery time after a single partition. The events below have separate bounds, which
// docs/reference/delivery.md states. The history records them as partitions, so that their time does not count
// against a partition that has just ended.
const (
	homeSilence     = 6 * time.Second // until a leaf abandons an unresponsive home
	listExchange    = 5 * time.Second // interval between member list exchanges
	formerHomesWait = 2 * time.Second // how long a leaf accepts only its former homes
)

// recordSilentHome is called after a member loses power. The member may have been relaying between any two leaves.
func (w *world) recordSilentHome() {
	healed := w.recordCut(func(from, to int) bool { return w.behindNAT(from) && w.behindNAT(to) })
	w.later.Go(func() {
		time.Sleep(homeSilence)
		healed()
	})
}

// recordMissedMoves is called just before a partition ends. If a member changed its address during the partition,
// each sender that missed the update counts as partitioned until it lists the new address, for at most listExchange.
// A member that moves at this same instant is excluded, because no sender can have missed its update yet.
func (w *world) recordMissedMoves(wasCut func(from, to int) bool) {
	for _, member := range w.live() {
		if w.behindNAT(member.slot) || member.moved.IsZero() || time.Since(member.moved) == 0 {
			continue
		}
		for _, sender := range w.live() {
			if sender != member && wasCut(member.slot, sender.slot) && !sender.listsAddressOf(member) {
				w.recordMissedMove(sender, member)
			}
		}
	}
}

// recordLostHomes is called just before a partition ends. A leaf without a home first waits for its former homes,
// which is lost time if they have all moved or stopped.
func (w *world) recordLostHomes() {
	for _, leaf := range w.live() {
		if !friend.Of(leaf.Cluster).IsCutOff() {
			continue
		}
		self, _ := leaf.Cluster.Member(leaf.name)
		canReturnTo := func(home *node) bool { return slices.Contains(self.Homes, home.name) && leaf.listsAddressOf(home) }
		if slices.ContainsFunc(w.live(), canReturnTo) {
			continue
		}
		w.note("%s has lost its former homes", leaf.name)
		healed := w.recordCut(func(from, to int) bool { return from == leaf.slot || to == leaf.slot })
		w.later.Go(func() {
			time.Sleep(formerHomesWait)
			healed()
		})
	}
}

func (w *world) recordMissedMove(sender, member *node) {
	w.note("%s has missed the move of %s", sender.name, member.name)
	healed := w.recordCut(func(from, to int) bool { return from == sender.slot && to == member.slot })
	w.later.Go(func() {
		defer healed()
		for begun := time.Now(); time.Since(begun) < listExchange && !sender.listsAddressOf(member); {
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func (n *node) listsAddressOf(other *node) bool {
	m, _ := n.Cluster.Member(other.name)
	return m.Addr == other.Addr()
}

package cluster

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/recall"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// absent holds the peers that the node knows of beyond its member list: those that left, for as long as a failed one
// would be dialed, and those of the list before a restart. A peer is removed as soon as it is alive again.
// Node.mu guards the fields.
type absent struct {
	// peers is keyed by name. The status Alive means "alive before the restart, and not seen since".
	peers map[string]recall.Peer

	// vacated has the latest addresses that members, including this node, used before they restarted elsewhere.
	// Containers that restart together often swap addresses.
	vacated map[netip.AddrPort]time.Time

	presumed map[string]bool // the keys that are listed as failed only because they were alive before the restart
	loaded   time.Time
}

const maxVacated = 16

func (a *absent) noteVacated(addr netip.AddrPort) {
	a.vacated[addr] = time.Now()
	if len(a.vacated) > maxVacated {
		delete(a.vacated, slices.MinFunc(slices.Collect(maps.Keys(a.vacated)), func(x, y netip.AddrPort) int { return a.vacated[x].Compare(a.vacated[y]) }))
	}
}

// loadAbsent returns what the node stored before its restart.
func loadAbsent(memory *recall.Memory, s *settings) absent {
	a := absent{
		peers:    make(map[string]recall.Peer),
		vacated:  make(map[netip.AddrPort]time.Time),
		presumed: make(map[string]bool),
		loaded:   time.Now(),
	}
	for _, m := range memory.Members() {
		a.peers[m.Name] = recall.Peer{Name: m.Name, Addrs: m.Addrs(), Status: roster.Left, Since: a.loaded}
	}
	if s.Observer {
		return a
	}
	stored := memory.LoadRoster(s.memoryDir())
	if stored.Self.IsValid() {
		a.noteVacated(stored.Self)
	}
	for _, p := range stored.Peers[:min(len(stored.Peers), s.MaxMembers)] {
		if p.Status == roster.Alive || p.Since.After(a.loaded) {
			p.Since = a.loaded
		}
		a.peers[p.Name] = p
	}
	delete(a.peers, s.Name)
	return a
}

// noteRecordLocked follows each change of the record that a name stands for. Either record may be nil.
// Node.mu is held.
func (j *joiner) noteRecordLocked(before, r *roster.Record) {
	n, a := j.node, &j.absent
	if r == nil || r.Name == n.name {
		return
	}
	if r.Alive() && !r.Leaf {
		former := a.peers[r.Name].Addrs
		if before != nil && !before.Leaf && before.Key != r.Key {
			former = before.Addrs()
		}
		for _, addr := range former {
			if !slices.Contains(r.Addrs(), addr) {
				a.noteVacated(addr)
			}
		}
	}
	switch {
	case r.Alive(), r.Forgotten, isRevoked(r), r.Leaf:
		delete(a.peers, r.Name)
		delete(a.presumed, r.Key)
	case r.Status == roster.Left:
		if len(a.peers) >= n.settings.MaxMembers {
			oldest := slices.MinFunc(slices.Collect(maps.Values(a.peers)), func(p, q recall.Peer) int { return p.Since.Compare(q.Since) })
			delete(a.peers, oldest.Name)
		}
		a.peers[r.Name] = recall.Peer{Name: r.Name, Addrs: j.contactOf(r).Addrs(), Status: roster.Left, Since: r.Since}
		delete(a.presumed, r.Key)
		j.wakeRejoin()
	}
}

// expireAbsentLocked drops the peers that have been gone for FailedRetention. It waits until the node has run in a
// cluster for a while, so that a cluster that was switched off for days still reunites. Node.mu is held.
func (j *joiner) expireAbsentLocked() {
	a := &j.absent
	if !j.node.view.hasMetPeer() || time.Since(a.loaded) < LeftRetention {
		return
	}
	maps.DeleteFunc(a.peers, func(_ string, p recall.Peer) bool { return time.Since(p.Since) > FailedRetention })
	maps.DeleteFunc(a.vacated, func(_ netip.AddrPort, since time.Time) bool { return time.Since(since) > FailedRetention })
}

// listStoredFailures lists the peers that had failed before the restart, so that broadcasts still name them.
func (j *joiner) listStoredFailures() { j.listStoredAsFailed(roster.Failed) }

// listExpectedAsFailed lists the peers that were alive before the restart and have not been found. It is called after
// an attempt to join, so that an ordinary restart never shows them as failed.
func (j *joiner) listExpectedAsFailed() { j.listStoredAsFailed(roster.Alive) }

// listStoredAsFailed lists the stored peers that have the given status as failed. Only their addresses stay in absent.
func (j *joiner) listStoredAsFailed(status roster.Status) {
	n := j.node
	n.mu.Lock()
	stored := j.takeStoredLocked(status)
	n.mu.Unlock()
	for _, p := range stored {
		r := j.parseDeparted(wire.Departed{Age: time.Since(p.Since), Addr: p.RecordAddr, Record: p.Record, Certificate: p.Certificate})
		n.mu.Lock()
		if r != nil && !n.publisher.saysLeafLocked() && j.listDepartedLocked(r) && status == roster.Alive {
			j.absent.presumed[r.Key] = true
		}
		n.mu.Unlock()
	}
}

// takeStoredLocked returns the stored peers that have the given status, and treats them as having left from now on.
// Node.mu is held.
func (j *joiner) takeStoredLocked(status roster.Status) (taken []recall.Peer) {
	for name, p := range j.absent.peers {
		if p.Status != status {
			continue
		}
		taken = append(taken, p)
		if len(p.Addrs) == 0 {
			delete(j.absent.peers, name)
		} else {
			j.absent.peers[name] = recall.Peer{Name: name, Addrs: p.Addrs, Status: roster.Left, Since: p.Since}
		}
	}
	return taken
}

// stopExpectingLocked assumes that the peers that were alive before the restart and have not been found have left.
// Their addresses are still dialed. Node.mu is held.
func (j *joiner) stopExpectingLocked() {
	n := j.node
	j.takeStoredLocked(roster.Alive)
	for key := range j.absent.presumed {
		if r := n.table.Get(key); r != nil && r.Status == roster.Failed {
			n.table.Remove(key)
			n.view.noteChange()
		}
	}
	clear(j.absent.presumed)
	n.view.advance()
}

// parseDeparted verifies the record of a departed node, and returns it with its status. It returns nil for a record
// that is invalid or too old to be listed.
func (j *joiner) parseDeparted(d wire.Departed) *roster.Record {
	n := j.node
	if d.Age > FailedRetention || d.Left && d.Age > LeftRetention {
		return nil
	}
	if n.identity != nil && len(d.Certificate) > 0 {
		_ = n.identity.Remember(d.Certificate) // an invalid certificate fails the record too
	}
	r, err := n.verifier.parseRecord(d.Record, d.Addr)
	switch {
	case err != nil || r.Observer:
		return nil
	case r.Leaving:
		// Only the node itself can sign its goodbye.
	case d.Left && !r.Signed():
		r.Status = roster.Left
	default:
		r.Status = roster.Failed
	}
	r.Since = time.Now().Add(-d.Age)
	return r
}

// listDepartedLocked stores the record of a departed node, unless the table has better knowledge of that name. It
// reports whether it did. Node.mu is held.
func (j *joiner) listDepartedLocked(r *roster.Record) bool {
	n := j.node
	known := n.table.Current(r.Name)
	switch {
	case r.Name == n.name, !n.table.MayList(r.Name), r.Status == roster.Failed && n.table.HasLeft(r.Key):
		return false
	case known == nil:
	case known.Alive(), known.Outranks(r):
		return false
	case known.Key == r.Key && (known.Forgotten || known.Status == roster.Left || r.Status == roster.Failed):
		return false
	}
	n.storeLocked(r)
	return true
}

// knowsLocked reports whether a node of that name is or was in this node's cluster. Node.mu is held.
func (j *joiner) knowsLocked(name string) bool {
	_, isAbsent := j.absent.peers[name]
	return isAbsent || j.node.table.Current(name) != nil
}

// oldestMemberLocked returns the live member that has run longest, which may be this node. Node.mu is held.
func (j *joiner) oldestMemberLocked() *roster.Record {
	own := j.node.table.Get(j.node.key)
	if peer := j.oldestPeerLocked(); peer != nil && own.Outranks(peer) {
		return peer
	}
	return own
}

// oldestPeerLocked returns the other live member that has run longest, or nil. Node.mu is held.
func (j *joiner) oldestPeerLocked() (oldest *roster.Record) {
	for r := range j.node.table.Listed() {
		if r.Alive() && !r.Leaf && r.Key != j.node.key && (oldest == nil || oldest.Outranks(r)) {
			oldest = r
		}
	}
	return oldest
}

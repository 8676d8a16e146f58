package cluster

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
)

// absent holds what the node knows about peers beyond its member list: for a day, those that left or were forgotten, and
// those of the list before a restart. A peer is removed as soon as it is alive again. Node.mu guards the fields.
type absent struct {
	peers map[string]peercache.Peer // by name

	// vacated has the latest addresses that members, including this node, used before they restarted elsewhere.
	// Containers that restart together often swap addresses.
	vacated map[netip.AddrPort]time.Time

	loaded    time.Time
	survivors map[string]bool // the keys of the members that have kept running since before this node restarted
}

const maxVacated = 16

func (a *absent) noteVacated(addr netip.AddrPort) {
	a.vacated[addr] = time.Now()
	if len(a.vacated) > maxVacated {
		delete(a.vacated, slices.MinFunc(slices.Collect(maps.Keys(a.vacated)), func(x, y netip.AddrPort) int { return a.vacated[x].Compare(a.vacated[y]) }))
	}
}

// loadAbsent returns what the node stored before its restart.
func loadAbsent(memory *peercache.Memory, s *settings) absent {
	a := absent{
		peers:     make(map[string]peercache.Peer),
		vacated:   make(map[netip.AddrPort]time.Time),
		survivors: make(map[string]bool),
		loaded:    time.Now(),
	}
	for _, m := range memory.Members() {
		a.peers[m.Name] = peercache.Peer{Name: m.Name, Addrs: m.Addrs(), Status: peercache.StatusUnknown, Since: a.loaded}
	}
	if s.Observer {
		return a
	}
	stored := memory.LoadRoster(s.memoryDir())
	if stored.Self.IsValid() {
		a.noteVacated(stored.Self)
	}
	for _, p := range stored.Peers[:min(len(stored.Peers), s.MaxMembers)] {
		if p.Status == peercache.StatusAlive || p.Since.After(a.loaded) {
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
	if r.Alive() && !r.Leaf && (!before.Alive() || before.Key != r.Key) {
		if p, ok := a.peers[r.Name]; ok && p.Epoch == r.Epoch {
			a.survivors[r.Key] = true
		}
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
	case r.Forgotten:
		j.noteAbsentLocked(peercache.Peer{Name: r.Name, Status: peercache.StatusForgotten, Since: time.Now()})
	case r.Alive(), isRevoked(r), r.Leaf:
		delete(a.peers, r.Name)
	case r.Status == roster.Left:
		j.noteAbsentLocked(peercache.Peer{Name: r.Name, Addrs: j.contactOf(r).Addrs(), Status: peercache.StatusLeft, Since: r.Since})
		j.wakeRejoin()
	}
}

// noteAbsentLocked stores p. At the member limit it replaces the peer that has been gone longest. Node.mu is held.
func (j *joiner) noteAbsentLocked(p peercache.Peer) {
	peers := j.absent.peers
	peers[p.Name] = p
	if len(peers) <= j.node.settings.MaxMembers {
		return
	}
	for _, other := range peers {
		if other.Since.Before(p.Since) {
			p = other
		}
	}
	delete(peers, p.Name)
}

// forgetAbsentLocked marks the chosen peers as forgotten, and returns the names of those that were not yet.
// Node.mu is held.
func (j *joiner) forgetAbsentLocked(isChosen func(name string) bool) (names []string) {
	for name, p := range j.absent.peers {
		if p.Status != peercache.StatusForgotten && isChosen(name) {
			j.absent.peers[name] = peercache.Peer{Name: name, Status: peercache.StatusForgotten, Since: time.Now()}
			names = append(names, name)
		}
	}
	j.node.view.advance()
	return names
}

// remembersLocked reports whether name is an absent peer that was not forgotten. Node.mu is held.
func (j *joiner) remembersLocked(name string) bool {
	p, ok := j.absent.peers[name]
	return ok && p.Status != peercache.StatusForgotten
}

// wasForgottenLocked reports whether an operator has removed the named peer. Node.mu is held.
func (j *joiner) wasForgottenLocked(name string) bool {
	return j.absent.peers[name].Status == peercache.StatusForgotten
}

// expireAbsent drops the peers that are revoked, or have been gone for FailedRetention. Nothing expires in the first
// hour after a start, so that a cluster that was switched off for days still reunites.
func (j *joiner) expireAbsent() {
	n, a := j.node, &j.absent
	revoked := j.revokedAbsent()
	n.mu.Lock()
	defer n.mu.Unlock()
	isOld := func(since time.Time) bool {
		return time.Since(since) > FailedRetention && time.Since(a.loaded) > LeftRetention
	}
	maps.DeleteFunc(a.peers, func(name string, p peercache.Peer) bool { return revoked[name] || isOld(p.Since) })
	maps.DeleteFunc(a.vacated, func(_ netip.AddrPort, since time.Time) bool { return isOld(since) })
}

// revokedAbsent returns the members that left and were then revoked. It checks them only after the identity has changed.
func (j *joiner) revokedAbsent() map[string]bool {
	n := j.node
	if n.identity == nil || j.checkedIdentity == n.identity.Changed() {
		return nil
	}
	j.checkedIdentity = n.identity.Changed()
	revoked := make(map[string]bool)
	for _, r := range n.collect(n.table.Listed) {
		if r.Status == roster.Left && !r.Leaf {
			revoked[r.Name] = errors.Is(n.verifier.certificateError(r), identity.ErrRevoked)
		}
	}
	return revoked
}

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/redial"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Without certificates, any node with the same cluster name and key accepts a join. This file prevents retries from
// merging two such clusters after a node has moved from one to the other, or an address has been reused.

// foreignError reports that the node at a saved address belongs to a different cluster.
type foreignError struct {
	name string
	addr netip.AddrPort
}

func (e *foreignError) Error() string {
	return fmt.Sprintf("the node at that address, %s, belongs to another cluster; to merge the two clusters, join %v explicitly", e.name, e.addr)
}

// rejoinAt is like joinAt for a saved address, which may now belong to a different cluster.
func (j *joiner) rejoinAt(ctx context.Context, addr netip.AddrPort) error {
	return j.joinTarget(ctx, addr, &redial.Target{Addr: addr})
}

// hasReachedMemberAt reports whether addr has led to a listed member, as a load balancer's address does.
func (j *joiner) hasReachedMemberAt(addr netip.AddrPort) bool {
	return slices.ContainsFunc(j.roster.Gossipers(), func(r *roster.Record) bool {
		return r.Key != j.key && slices.Contains(j.dialer.Candidates(r), addr)
	})
}

// isForeign reports whether the node that answered at a target belongs to another cluster. Node names alone prove
// little, because separate clusters often use the same ones.
func (j *joiner) isForeign(t redial.Target, result *queryResult) bool {
	ownSeeds, alive := j.seedAddresses(), j.census().alive
	j.roster.RLock()
	defer j.roster.RUnlock()
	view := result.view
	isUnknown := func(m wire.ViewMember) bool { return !j.knowsLocked(m.Name) && !j.knowsAddressLocked(m.Addr) }
	isKnownSeed := func(addr netip.AddrPort) bool {
		isKnownMember := func(m wire.ViewMember) bool { return m.Addr == addr && j.knowsLocked(m.Name) }
		return slices.Contains(ownSeeds, addr) || alive[addr] || j.knowsAddressLocked(addr) || slices.ContainsFunc(view.Members, isKnownMember)
	}

	// A former member can have moved to another cluster only if it has joined through a seed and no longer knows this
	// node.
	mayHaveMoved := !view.KnowsAsker && view.HasJoined
	hasOtherSeeds := mayHaveMoved && !slices.ContainsFunc(view.Seeds, isKnownSeed)
	if t.Seed {
		// A configured seed is joined even if a different node has replaced its member. That does not apply to an
		// address that no member advertised, because any number of nodes can be behind it.
		return hasOtherSeeds && (result.member == t.Name || t.Name == "")
	}
	return !j.knowsLocked(result.member) || hasOtherSeeds || mayHaveMoved && slices.ContainsFunc(view.Members, isUnknown) ||
		slices.ContainsFunc(view.Members, j.conflictsLocked)
}

// conflictsLocked reports whether a different instance with m's name is alive in this cluster. Merging the clusters
// would stop one of the two.
func (j *joiner) conflictsLocked(m wire.ViewMember) bool {
	own := j.table.Current(m.Name)
	if !own.Alive() || own.Instance == m.ID {
		return false
	}
	// m is no conflict if it has the live instance's address, or one that a restarted member gave up. It is then a
	// previous instance whose crash has not been detected.
	_, isVacated := j.absent.vacated[m.Addr]
	return own.Addr != m.Addr && !isVacated
}

// knowsLocked reports whether a node of that name is or was in this node's cluster.
func (j *joiner) knowsLocked(name string) bool {
	_, isAbsent := j.absent.peers[name]
	return isAbsent || j.table.Current(name) != nil || slices.ContainsFunc(j.peerCache.Members(), func(m peercache.Member) bool { return m.Name == name })
}

// knowsAddressLocked reports whether a departed member used addr. A rebuilt server keeps its address, but not always
// its name.
func (j *joiner) knowsAddressLocked(addr netip.AddrPort) bool {
	for _, p := range j.absent.peers {
		if slices.Contains(p.Addrs, addr) {
			return true
		}
	}
	for r := range j.table.Gossipers() {
		if !r.Alive() && r.Addr == addr {
			return true
		}
	}
	return false
}

func (j *joiner) seedAddresses() (addrs []netip.AddrPort) {
	for _, e := range j.seeds.Explicit() {
		addrs = append(addrs, e.Addrs...)
	}
	return addrs
}

// hasJoinedSeed reports whether a configured seed has ever admitted this instance or been a live member.
func (j *joiner) hasJoinedSeed() bool {
	return slices.ContainsFunc(j.seeds.Explicit(), func(e seeds.Entry) bool { return e.HasAnswered() })
}

// isJoining reports whether a join through a seed may be in progress. Answers to queries count this as having joined,
// so that the node's former cluster does not assume that the node is alone and rejoin it.
func (j *joiner) isJoining() bool {
	begun := j.firstJoin.Load()
	return begun != nil && time.Since(*begun) < j.settings.profile.joinGrace || j.seedJoins.Load() > 0 && !j.roster.IsAlone()
}

// beginSeedJoin marks the start of a join that may move this node to a different cluster. The caller must call end
// after updating the status of the seeds.
func (j *joiner) beginSeedJoin() (end func()) {
	j.seedJoins.Add(1)
	return func() {
		j.seedJoins.Add(-1)
		j.noticeMove()
	}
}

// mayBeMovingToLocked reports whether this node may be in the process of moving to the named node's cluster. That
// cluster must not learn this node's former peers.
func (j *joiner) mayBeMovingToLocked(name string) bool {
	return j.identity == nil && j.seedJoins.Load() > 0 && len(j.formerPeers) > 0 && !hasPeer(j.formerPeers, name, netip.AddrPort{})
}

func hasPeer(peers []peercache.Peer, name string, addr netip.AddrPort) bool {
	return slices.ContainsFunc(peers, func(p peercache.Peer) bool { return p.Name == name || slices.Contains(p.Addrs, addr) })
}

// noticeMove detects that a seed has moved this node to a different cluster, and if so forgets the peers from before
// the restart. A cluster counts as different if its oldest member is not one of those peers. The check runs once,
// when the node has its first peer.
func (j *joiner) noticeMove() {
	if j.identity != nil || j.seedJoins.Load() > 0 {
		return
	}
	hasJoined := j.hasJoinedSeed()
	j.roster.Lock()
	former, oldest := j.formerPeers, j.oldestPeerLocked()
	if oldest != nil {
		j.formerPeers = nil
	}
	hasMoved := hasJoined && len(former) > 0 && oldest != nil && !hasPeer(former, oldest.Name, oldest.Addr)
	if hasMoved {
		j.stopExpectingLocked()
		for _, p := range former {
			if r := j.table.Current(p.Name); r != nil && !r.Alive() {
				j.roster.RemoveLocked(r)
			}
		}
		clear(j.absent.peers)
		clear(j.absent.vacated)
	}
	j.roster.Unlock()
	if hasMoved {
		j.forgetContacts(func(name string) bool { return hasPeer(former, name, netip.AddrPort{}) })
		j.log.Info("the seed belongs to a different cluster than before the restart, so this node has forgotten its former members")
	}
}

// oldestPeerLocked returns the longest-running live member other than this node, or nil.
func (j *joiner) oldestPeerLocked() (oldest *roster.Record) {
	for r := range j.table.Gossipers() {
		if r.Alive() && r.Key != j.key && (oldest == nil || oldest.Supersedes(r)) {
			oldest = r
		}
	}
	return oldest
}

// A query asks a member about its cluster without joining it. It has three uses:
//   - Before a node joins, it checks which node and cluster are at the address (join_screen.go).
//   - After a node has joined, it learns which nodes are down (join_departed.go).
//   - An observer that finds only one member learns whether that member has joined its cluster (join_pending.go).

type queryResult struct {
	member   string
	view     wire.View
	departed []wire.Departed
}

func (r *queryResult) key() string { return roster.Key(r.member, r.view.Instance) }

func (j *joiner) query(ctx context.Context, addr netip.AddrPort, q wire.Query) (*queryResult, error) {
	conn, _, err := j.dialer.openControl(ctx, nil, addr, func() {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	checked, err := j.dialer.sendCheck(ctx, conn, addr, q.Append(nil))
	if err != nil {
		return nil, err
	}
	if q.Instance != 0 { // the peer may have to probe the holder of the name, twice
		wait := 2*claimTime + j.settings.profile.queryTimeout
		mlnet.ExtendDeadline(ctx, wait)
		conn.SetHeartbeatInterval(wait)
	}
	view, err := readFrame(conn, wire.FrameView, wire.ParseView)
	if err != nil {
		return nil, cmp.Or(contextErr(ctx), fmt.Errorf("did not finish its response: %w", err))
	}
	result := &queryResult{member: checked.Member, view: view}
	for err == nil && len(result.departed) < min(int(view.Departed), 2*j.settings.MaxMembers) {
		var d wire.Departed
		d, err = readFrame(conn, wire.FrameDeparted, wire.ParseDeparted)
		result.departed = append(result.departed, d)
		mlnet.ExtendDeadline(ctx, j.settings.profile.queryTimeout)
	}
	return result, err
}

// maxQueryFrame limits the size of each frame in a response. A record plus a certificate is much smaller.
const maxQueryFrame = 16 << 10

func readFrame[T any](conn *control.Conn, kind byte, parse func([]byte) (T, error)) (value T, err error) {
	got, body, err := conn.Read()
	if err != nil {
		return value, err
	}
	if got != kind || len(body) > maxQueryFrame {
		return value, errors.New("responded, but not as a Parley node")
	}
	return parse(body)
}

func (j *joiner) answerQuery(conn *control.Conn, q wire.Query) error {
	isJoining := j.isJoining()
	view := wire.View{HasJoined: j.hasJoinedSeed() || isJoining, Seeds: pick(j.seedAddresses(), wire.MaxViewEntries)}
	j.conflicts.yieldIfRunning(q.Holder)
	if q.Instance != 0 {
		view.Holder, view.NameWasFreed = j.conflicts.answerClaim(q, j.seedJoins.Load() > 0 || j.checkJoined() != nil)
		if j.stopping() {
			return ErrClosed // the probe was cancelled, so the holder may be running
		}
	}
	view.Instance, view.IsNewcomer = j.instance, j.conflicts.isNewcomer()
	members := j.roster.Gossipers()
	slices.SortFunc(members, func(a, b *roster.Record) int { return cmp.Compare(a.Name, b.Name) })
	for _, r := range members {
		if r.Alive() && len(view.Members) < wire.MaxViewEntries {
			view.Members = append(view.Members, wire.ViewMember{Name: r.Name, ID: r.Instance, Addr: r.Addr})
		}
	}
	j.roster.RLock()
	// If this node may be changing clusters, report the asker as unknown, because noticeMove may be about to forget it.
	view.KnowsAsker = j.knowsLocked(q.Asker) && !(isJoining && len(j.formerPeers) > 0)
	view.IsStranded = j.checkJoinedLocked() != nil
	isMoving := j.mayBeMovingToLocked(q.Asker)
	j.roster.RUnlock()
	var departed []wire.Departed
	if q.WantDeparted && !isMoving {
		departed = j.departedNodes()
	}
	view.Departed = uint32(len(departed))
	defer time.AfterFunc(j.clock.Stream*time.Duration(1+len(departed)/part.LargeCluster), conn.Close).Stop()
	err := conn.Write(wire.FrameView, view.Append(nil))
	for i := 0; i < len(departed) && err == nil; i++ {
		err = conn.Write(wire.FrameDeparted, departed[i].Append(nil))
	}
	return err
}

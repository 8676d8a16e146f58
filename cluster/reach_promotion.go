package cluster

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
)

// A leaf becomes a member when its homes can dial it, or when the cluster would have only leaves.

// The pauses between the checks of a leaf. The first is short, since a busy moment may have made it one.
const (
	recheckMin = 2 * time.Second
	recheckMax = 10 * time.Minute
)

// homelessTime is how long a leaf waits for its homes to come back before it may take their place.
const homelessTime = 15 * time.Second

// awaitDialable makes a member of this leaf when it can be dialed.
func (re *reachability) awaitDialable() {
	n := re.node
	backoff := await.Backoff{Min: recheckMin, Max: recheckMax}
	recheck := time.After(backoff.Next())
	var homeless time.Time // since when seekers have found it so
	var lists uint64       // the version of the member list at that time
	for {
		select {
		case <-recheck:
			if report := re.findDialable(); report != nil && re.becomeMember(report) {
				return
			}
			recheck = time.After(backoff.Next())
		case <-re.moved.Next():
			// The new address may be one that can be dialed.
			backoff.Reset()
			recheck = time.After(backoff.Next())
		case from := <-re.sought:
			if len(n.Reach().Homes) > 0 {
				// The refusal has named members, at which that node can join.
				continue
			}
			if now := n.view.version(); now != lists { // it may have had a home meanwhile
				homeless = time.Now()
				lists = now
			}
			if (re.isStranded() || time.Since(homeless) >= homelessTime && re.mayTakeOver(from)) && re.becomeMember(nil) {
				return
			}
		case <-n.ctx.Done():
			return
		}
	}
}

// noteSought follows the refusal of a node that wanted to join at this leaf.
func (re *reachability) noteSought(from netip.Addr) { trySend(re.sought, from) }

// isStranded reports whether all members that could be homes have left, and no seed can come back. None can dial this
// leaf back then, and it could name none to a node that joins it. So the dial of such a node has to do, though it may
// come from behind the same router.
func (re *reachability) isStranded() bool {
	n := re.node
	hasSeed := slices.ContainsFunc(n.Seeds(), func(s SeedStatus) bool { return !errors.Is(s.Err, ErrSelf) })
	return !hasSeed && len(n.homeCandidates()) == 0
}

// mayTakeOver reports whether the dial of a node at from is reason enough to replace homes that have failed: this leaf
// was a member before, or the dial has come from the internet.
func (re *reachability) mayTakeOver(from netip.Addr) bool {
	re.node.mu.RLock()
	state, local := re.state, re.own.local
	re.node.mu.RUnlock()
	return state == demoted || seeds.IsPublic(from) && re.scopeOf(from, local) > scopeLink
}

// findDialable returns a report if all homes can dial this leaf, and also the member that could not. A home may be
// in the same network as the leaf.
func (re *reachability) findDialable() *proberReport {
	n := re.node
	n.mu.RLock()
	homes := n.homes.allLocked()
	failedProber := n.table.Current(re.failedProber)
	n.mu.RUnlock()
	var asked []netip.AddrPort
	for _, hc := range homes {
		if !re.isDialedBy(hc) {
			return nil
		}
		asked = append(asked, hc.addr)
	}
	if len(asked) > 0 && failedProber.Alive() && !failedProber.Leaf && !slices.ContainsFunc(homes, func(hc *homeConn) bool { return hc.name == failedProber.Name }) {
		// The member whose failed dial made a leaf of this node is no home, and must agree too.
		asked = append(asked, n.dialer.AwaitAddr(n.ctx, failedProber))
	}
	var best *proberReport
	for _, addr := range asked {
		report, err := re.examine(n.ctx, addr)
		if err != nil || !report.reached() {
			return nil
		}
		if best == nil || report.proves() > best.proves() {
			best = report
		}
	}
	return best
}

// isDialedBy reports whether a dial of a home arrives. It costs no handshake, which suits the many leaves that stay so.
func (re *reachability) isDialedBy(hc *homeConn) bool {
	if seen := hc.source.seenAs; re.mayMap() && re.isPlausible(hc.addr, seen) && re.checkOverControl(hc.conn, re.withPort(seen)) {
		return true
	}
	return !re.advertisesLoopbackTo(hc.addr) && re.checkOverControl(hc.conn, re.localAddr())
}

// becomeMember ends this node's time as a leaf, and reports whether it has. report is nil if no member has dialed back.
func (re *reachability) becomeMember(report *proberReport) bool {
	n := re.node
	err := n.publisher.update("become a member", func() error {
		if report != nil && report.Addr.Addr() != re.own.local {
			return errors.New("this node's address has changed since the check")
		}
		if report != nil {
			re.own.mapped = re.mappingOfLocked(report) // so the first record of the member has it
		}
		if err := re.setLeafLocked(false); err != nil || report == nil {
			return err
		}
		return re.acceptLocked(report)
	})
	if err != nil {
		return !n.isLeaf()
	}
	n.log.Info("this node now accepts inbound connections, and is no longer a leaf", "addr", n.Addr())
	n.publisher.announceRecord()
	if report != nil {
		// memberlist has heard nothing while this node was a leaf.
		_ = n.joiner.attempt(n.ctx, report.at) // after a failure, liveness checks ask for further exchanges
	}
	return true
}

package cluster

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
)

// A leaf is promoted to a member when its homes can dial it, or when the cluster would otherwise have only leaves.

// These constants bound the backoff between a leaf's reachability checks. The first delay is short, since a brief
// overload may have caused the demotion.
const (
	recheckMin = 2 * time.Second
	recheckMax = 10 * time.Minute
)

// homelessTime is how long a leaf waits for its homes to return before it may become a member to replace them.
const homelessTime = 15 * time.Second

// awaitDialable promotes this leaf to a member once it is reachable.
func (re *reachability) awaitDialable() {
	n := re.node
	backoff := await.Backoff{Min: recheckMin, Max: recheckMax}
	recheck := time.After(backoff.Next())
	var homeless time.Time // when a joining node first found this leaf without a home
	var lists uint64       // the member list's version when homeless was set
	for {
		select {
		case <-recheck:
			if report := re.findDialable(); report != nil && re.becomeMember(report) {
				return
			}
			recheck = time.After(backoff.Next())
		case <-re.moved.Next():
			backoff.Reset()
			recheck = time.After(backoff.Next())
		case from := <-re.sought:
			if len(n.Reach().Homes) > 0 {
				// This leaf has homes, so its refusal has already referred the joining node to members.
				continue
			}
			// Restart the wait if the member list has changed, because the leaf may have had a home meanwhile.
			if now := n.view.version(); now != lists {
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

// noteSought is called after this leaf has refused a node that tried to join through it.
func (re *reachability) noteSought(from netip.Addr) { trySend(re.sought, from) }

// isStranded reports whether all members that could be homes have left, and this leaf has no seed that could return. No
// member can then dial it back, so a connection from a joining node is accepted as proof of reachability, even one from
// behind the same router.
func (re *reachability) isStranded() bool {
	n := re.node
	hasSeed := slices.ContainsFunc(n.Seeds(), func(s SeedStatus) bool { return !errors.Is(s.Err, ErrSelf) })
	return !hasSeed && len(n.homeCandidates()) == 0
}

// mayTakeOver reports whether this leaf, whose homes have failed, may become a member after a connection from the given
// address. It may if it used to be a member, or if the connection came from the internet.
func (re *reachability) mayTakeOver(from netip.Addr) bool {
	re.node.mu.RLock()
	state, local := re.state, re.own.local
	re.node.mu.RUnlock()
	return state == demoted || seeds.IsPublic(from) && re.scopeOf(from, local) > scopeLink
}

// findDialable returns a report if this leaf can be dialed by all its homes, and by the member whose dial-back
// originally failed. The homes alone are not enough, because they may be on the leaf's own network.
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

// isDialedBy asks a home to dial this leaf back, and reports whether the dial arrives. The request uses the existing
// control connection, which keeps it cheap for the many leaves that stay unreachable.
func (re *reachability) isDialedBy(hc *homeConn) bool {
	if seen := hc.source.seenAs; re.mayMap() && re.isPlausible(hc.addr, seen) && re.checkOverControl(hc.conn, re.withPort(seen)) {
		return true
	}
	return !re.advertisesLoopbackTo(hc.addr) && re.checkOverControl(hc.conn, re.localAddr())
}

// becomeMember promotes this leaf, and reports whether the node is now a member. report is nil if no member has
// dialed back.
func (re *reachability) becomeMember(report *proberReport) bool {
	n := re.node
	err := n.publisher.update("become a member", func() error {
		if report != nil && report.Addr.Addr() != re.own.local {
			return errors.New("this node's address has changed since the check")
		}
		if report != nil {
			re.own.mapped = re.mappingOfLocked(report) // so that the first record as a member includes the mapping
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
		// memberlist received nothing while this node was a leaf, so exchange state now.
		_ = n.joiner.attempt(n.ctx, report.at) // on failure, liveness checks trigger further exchanges
	}
	return true
}

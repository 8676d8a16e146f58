package reach

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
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
func (re *Monitor) awaitDialable() {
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
		case <-re.Leaf.NextMove():
			backoff.Reset()
			recheck = time.After(backoff.Next())
		case from := <-re.sought:
			if re.hasHome() {
				// This leaf has homes, so its refusal has already referred the joining node to members.
				continue
			}
			// Restart the wait if the member list has changed, because the leaf may have had a home meanwhile.
			if now := re.Roster.Version(); now != lists {
				homeless = time.Now()
				lists = now
			}
			if (re.isStranded() || time.Since(homeless) >= homelessTime && re.mayTakeOver(from)) && re.becomeMember(nil) {
				return
			}
		case <-re.Ctx.Done():
			return
		}
	}
}

// NoteSought is called after this leaf has refused a node that tried to join through it.
func (re *Monitor) NoteSought(from netip.Addr) {
	select {
	case re.sought <- from:
	default:
	}
}

func (re *Monitor) hasHome() bool {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return len(re.Conns.OwnLocked()) > 0
}

// isStranded reports whether all members that could be homes have left, and this leaf has no seed that could return. No
// member can then dial it back, so a connection from a joining node is accepted as proof of reachability, even one from
// behind the same router.
func (re *Monitor) isStranded() bool {
	return !re.HasSeed() && len(re.Conns.Candidates()) == 0
}

// mayTakeOver reports whether this leaf, whose homes have failed, may become a member after a connection from the given
// address. It may if it used to be a member, or if the connection came from the internet.
func (re *Monitor) mayTakeOver(from netip.Addr) bool {
	re.Roster.RLock()
	state, local := re.state, re.own.local
	re.Roster.RUnlock()
	return state == demoted || seeds.IsPublic(from) && re.scopeOf(from, local) > scopeLink
}

// findDialable returns a report if this leaf can be dialed by all its homes, and by the member whose dial-back
// originally failed. The homes alone are not enough, because they may be on the leaf's own network.
func (re *Monitor) findDialable() *proberReport {
	re.Roster.RLock()
	homes := slices.Clone(re.Conns.OwnLocked())
	failedProber := re.Table.Current(re.failedProber)
	re.Roster.RUnlock()
	var asked []netip.AddrPort
	for _, hc := range homes {
		if !re.isDialedBy(hc) {
			return nil
		}
		asked = append(asked, hc.Addr)
	}
	if len(asked) > 0 && failedProber.Alive() && !failedProber.Leaf && !slices.ContainsFunc(homes, func(hc *homeconn.Home) bool { return hc.Name == failedProber.Name }) {
		asked = append(asked, re.Dialer.AwaitAddr(re.Ctx, failedProber))
	}
	var best *proberReport
	for _, addr := range asked {
		report, err := re.examine(re.Ctx, addr)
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
func (re *Monitor) isDialedBy(hc *homeconn.Home) bool {
	if seen := hc.Source.SeenAs; re.mayMap() && re.isPlausible(hc.Addr, seen) && re.checkOverControl(hc.Conn, re.withPort(seen)) {
		return true
	}
	return !re.advertisesLoopbackTo(hc.Addr) && re.checkOverControl(hc.Conn, re.LocalAddr())
}

// becomeMember promotes this leaf, and reports whether the node is now a member. report is nil if no member has
// dialed back.
func (re *Monitor) becomeMember(report *proberReport) bool {
	err := re.Publisher.Update("become a member", func() error {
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
		return !re.Roster.IsLeaf()
	}
	re.Log.Info("this node now accepts inbound connections, and is no longer a leaf", "addr", re.Roster.Self().Addr.String())
	re.Publisher.AnnounceRecord()
	if report != nil {
		re.Promotions.Publish(report.at)
	}
	return true
}

package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
	"github.com/parley-mesh/parley/internal/net/proxy"
)

// A node that cannot accept inbound connections is a leaf. It is listed like any member, but does not take part in
// memberlist, where many offline leaves would waste probes and gossip. Instead, it keeps control connections to two
// homes. The implementation is in these files:
//
//	reach.go             whether this node is a leaf or a member
//	reach_dialback.go    asking members to dial this node back
//	join_check.go        the first such check; reach_demotion.go repeats it for a member, reach_promotion.go for a leaf
//	reach_addresses.go   the addresses that this node signs, including one behind NAT
//	reach_hostchange.go  a change of the host's address
//	leaf_join.go         a leaf joins, and reunites homes that do not list each other
//	leaf_homes.go        a leaf chooses its homes; leaf_connect.go connects to one
//	leaf_powersave.go    a leaf pauses its attempts while it is offline or saves power
//	leaf_homeserver.go   a home admits and serves its leaves
//	leaf_homefeed.go     a home sends the member list to its leaves, and its leaves to the members
//	leaf_presence.go     liveness according to those reports; leaf_watcher.go subscribes a member to them

// LeafMode controls whether a node runs as a leaf: a node that cannot accept inbound connections, for example
// because it is behind NAT.
type LeafMode uint8

const (
	LeafAuto   LeafMode = iota // become a leaf while inbound connections fail, if the node has an identity
	LeafAlways                 // always run as a leaf
	LeafNever                  // fail to join if inbound connections fail
)

// Reasons why a node that cannot accept inbound connections did not become a leaf; see [DialBackError].
var (
	ErrLeafForbidden     = errors.New("leaf mode is disabled")
	ErrLeafNeedsIdentity = errors.New("only a node with an identity can be a leaf")
)

// Reach describes how other nodes connect to this one; see [Node.Reach].
type Reach struct {
	Leaf   bool
	Forced bool     // the node is a leaf because of LeafAlways
	Reason string   // why the node is a leaf
	Homes  []string // homes that the node is currently connected to
	Guests int      // number of leaves that use this node as a home
	Bound  string   // ip:port that the node listens on
	Moves  int      // number of times its local or public (NAT) address has changed
}

// reachState records what a node knows about its own reachability. A prober is a member that the node asks to dial it
// back. The transitions are:
//   - unchecked or moved to dialable, when a dial-back arrives;
//   - unchecked or moved to undialable, when the first dial-back fails;
//   - any member state to demoted, when probers can no longer reach the node (reach_demotion.go);
//   - any member state to moved, when the host's address changes;
//   - any leaf state to dialable, when its homes can dial the node;
//   - any leaf state to unchecked, when no home accepts the node, or it takes over from homes that are gone.
type reachState uint8

const (
	unchecked  reachState = iota // a member that no prober has dialed
	moved                        // a member that no prober has dialed at its new address
	dialable                     // a member that a prober has dialed
	undialable                   // a leaf
	demoted                      // a leaf that was an established member
)

func (s reachState) isLeaf() bool { return s == undialable || s == demoted }

// reachability detects NAT and firewalls by asking other members to dial this node back (reach_dialback.go). The
// results determine which addresses the node announces, and whether it runs as a member or as a leaf. The checks are
// repeated when the host's address changes (reach_hostchange.go).
type reachability struct {
	node *Node
	// sought receives the addresses of nodes that tried to join through this node while it is a leaf.
	sought chan netip.Addr

	isFinishing atomic.Bool // finishFirstCheck's goroutine is running

	// Node.mu guards this block.
	state        reachState
	proven       scope // greatest network distance from which a dial-back has arrived
	own          addresses
	reason       string // why the node is a leaf
	failedProber string // the member that could not dial back
	moves        int
	moved        await.Notifier
}

func newReachability(n *Node) *reachability {
	re := &reachability{node: n, sought: make(chan netip.Addr, 1)}
	if n.settings.Leaf == LeafAlways {
		re.state = undialable
		re.reason = "it is configured as a leaf"
	}
	if n.settings.proxied {
		re.reason = proxy.LeafReason
	}
	return re
}

// start signs the initial addresses, and starts watching them for changes. guess is non-empty if the advertised address
// was chosen automatically.
func (re *reachability) start(guess string) {
	n := re.node
	n.mu.Lock()
	re.own.local = n.transport.Advertise.Addr()
	n.mu.Unlock()
	switch {
	case guess != "":
		re.updateOtherFamily()
		n.spawn(func() { re.watchHost(guess) })
	case n.settings.advertise.IsName():
		n.spawn(re.watchName)
	}
	if !n.settings.Observer {
		n.spawn(re.watchInbound)
		n.spawn(re.watchOutside)
	}
}

// Node.mu is held.
func (re *reachability) whyLeafLocked() string { return re.reason }

// Node.mu is held.
func (re *reachability) moveCountLocked() int { return re.moves }

func (re *reachability) whyNoLeaf() error {
	switch {
	case re.node.settings.Leaf == LeafNever:
		return ErrLeafForbidden
	case re.node.identity == nil:
		return ErrLeafNeedsIdentity
	}
	return nil
}

// needsCheck reports whether a join must start with a dial-back. A new node skips it if other nodes have already joined
// through it, and relies on the checks in reach_demotion.go.
func (re *reachability) needsCheck() bool {
	re.node.mu.RLock()
	defer re.node.mu.RUnlock()
	return re.needsCheckLocked()
}

// Node.mu is held.
func (re *reachability) needsCheckLocked() bool {
	return re.state == moved || re.state == unchecked && re.node.view.isAlone()
}

func (re *reachability) isUnchecked() bool {
	re.node.mu.RLock()
	defer re.node.mu.RUnlock()
	return re.state == unchecked || re.state == moved
}

// checkAtMember asks some member to dial back, and applies the result. It returns nil if no member can be asked.
func (re *reachability) checkAtMember(ctx context.Context) error {
	probers := re.probers()
	if len(probers) == 0 {
		return nil
	}
	if rest := probers[1:]; len(rest) > 0 {
		// If the first prober does not respond, this node may have moved to another network, so try one of the most
		// distant probers next.
		i := slices.Index(rest, farthest(rest)[0])
		rest[0], rest[i] = rest[i], rest[0]
	}
	var attempts []dialrace.Attempt[*proberReport]
	for _, p := range probers[:min(len(probers), demotionChecks)] {
		ask := func(ctx context.Context) (*proberReport, error) {
			if !re.isUnchecked() {
				return nil, errOverruled // a concurrent check has already decided
			}
			return re.ask(ctx, p.Record)
		}
		attempts = append(attempts, dialrace.Attempt[*proberReport]{Run: ask, FallbackDelay: 2 * re.dialBackTimeout()})
	}
	report, winner, _ := dialrace.First(ctx, attempts)
	if winner < 0 {
		return nil
	}
	return re.applyFirstReport(ctx, report)
}

// finishFirstCheck retries, in the background, a dial-back check that a join left incomplete. It gives up if the node
// is permanently refused as a leaf, because each attempt to become one disrupts its connections. watchInbound still
// checks the node later.
func (re *reachability) finishFirstCheck() {
	n := re.node
	if n.settings.Observer || re.isFinishing.Swap(true) {
		return
	}
	n.spawn(func() {
		defer re.isFinishing.Store(false)
		backoff := await.Backoff{Min: time.Second, Max: recheckMax}
		for !re.isReachable() && len(re.probers()) > 0 {
			err := re.checkAtMember(n.ctx)
			if err != nil && !n.stopping() {
				n.log.Warn("this node has joined, but receives no inbound traffic", "err", err)
			}
			if permanent(err) || !backoff.Sleep(n.ctx) {
				return
			}
		}
	})
}

// applyFirstReport acts on a single prober's report, for a node that is joining or has moved.
func (re *reachability) applyFirstReport(ctx context.Context, report *proberReport) error {
	if report.reached() {
		return re.accept(report)
	}
	return re.becomeLeaf(ctx, &failure{proberReport: report, probers: 1}, undialable)
}

func (re *reachability) accept(report *proberReport) error {
	return re.node.publisher.update("sign the mapped address", func() error { return re.acceptLocked(report) })
}

// Node.mu is held.
func (re *reachability) acceptLocked(report *proberReport) error {
	if re.state.isLeaf() || report.Addr.Addr() != re.own.local {
		return nil // obsolete report: the node has since become a leaf or changed its address
	}
	if err := re.setMappingLocked(re.mappingOfLocked(report)); err != nil {
		return err
	}
	re.state = dialable
	re.proven = max(re.proven, report.proves())
	return nil
}

// mappingOfLocked returns the NAT mapping that this node should use after a successful report. Node.mu is held.
func (re *reachability) mappingOfLocked(report *proberReport) mapping {
	m, present := report.mapped, re.own.mapped
	if !m.ip.IsValid() || m.ip == present.ip || m.scope < present.scope {
		// The prober found no new public address, or found one that is reachable less widely than the current one.
		return present
	}
	isNew := re.needsCheckLocked() || re.state.isLeaf()
	m.main = (isNew || present.main) && report.Cause != nil && m.ip.Is4() == re.own.local.Is4()
	return m
}

// errOverruled aborts a check, or a switch to leaf mode, after another dial-back or an address change has made it
// obsolete.
var errOverruled = errors.New("the check is out of date")

// becomeLeaf makes this node a leaf, and uses the prober that failed to dial it as the first home. It returns a
// [*DialBackError] if the node cannot be a leaf.
func (re *reachability) becomeLeaf(ctx context.Context, f *failure, as reachState) error {
	n := re.node
	why := &f.DialBackError
	why.NoLeaf = re.whyNoLeaf()
	if why.NoLeaf == nil && re.isOutweighed(f) {
		why.NoLeaf = errLeavesDepend
	}
	err := n.publisher.update("become a leaf", func() error {
		switch {
		case as == undialable && re.state == dialable, f.Addr.Addr() != re.own.local:
			// Another seed has since reached this node, or the checked address is no longer the node's own.
			return errOverruled
		case why.NoLeaf != nil, re.state.isLeaf():
			// Either the node cannot be a leaf, which is reported below, or a concurrent check has already made it
			// one.
			return nil
		}
		if err := re.setLeafLocked(true); err != nil {
			return err
		}
		re.state = as
		re.reason = why.Reason()
		re.failedProber = why.Member
		return nil
	})
	switch {
	case errors.Is(err, errOverruled):
		return nil
	case err != nil:
		return err
	case why.NoLeaf != nil:
		return why
	}
	err = n.homes.joinAtSeed(ctx, f.at)
	if refused, ok := errors.AsType[*refusedError](err); ok && refused.isPermanent() {
		why.NoLeaf = refused
		return why
	}
	return err
}

// noteAdmittedLocked is called when a new leaf has received its first member list. It logs that the node is a leaf,
// and starts the checks that may promote it to a member. Node.mu is held.
func (re *reachability) noteAdmittedLocked() {
	n := re.node
	switch {
	case n.settings.Leaf == LeafAlways: // Start has already logged it
	case n.settings.Observer:
		n.log.Debug("this node is a leaf: " + re.reason)
	default:
		n.log.Info("this node is a leaf: " + re.reason + "; all its traffic uses outbound connections")
		n.spawn(re.awaitDialable)
	}
}

// setLeafLocked switches this node between leaf and member, and hands liveness detection over to the homes or to
// memberlist accordingly. Node.mu is held.
func (re *reachability) setLeafLocked(leaf bool) error {
	n := re.node
	if n.selfLocked().Leaf == leaf {
		return nil
	}
	if err := re.signLocked(re.own, leaf); err != nil {
		return err
	}
	n.transport.Leaf.Store(leaf)
	re.proven = scopeHost
	re.reason = ""
	re.state = unchecked
	if leaf {
		re.state = undialable
	}
	n.homeServer.dropAllLocked()
	n.homes.resetLocked()
	n.presence.dropConnsLocked()
	for _, r := range slices.Collect(n.table.All()) {
		n.presence.updateWatchLocked(r)
		if n.presence.reliesOnHomesLocked(r) {
			n.liveness.stopLocked(r)
			n.presence.failUnlessReportedLocked(r.Key)
		} else {
			n.liveness.checkOrFailLocked(r.Key)
		}
	}
	return nil
}

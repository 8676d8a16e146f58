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

// A node that cannot be dialed is a leaf. It is in every member list and in no memberlist, whose probes and gossip
// a crowd of absent leaves would use up. It keeps a control connection to two homes instead. These files have the parts:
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
	ErrNeedsUpgrade      = errors.New("leaves require all members to be upgraded")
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

// reachState is what a node knows about being dialed.
//
//	from              to         when
//	unchecked, moved  dialable   a dial back arrives
//	unchecked, moved  undialable the first dial back fails, in a join or after a move
//	any member        demoted    probers find no way to it (reach_demotion.go)
//	any member        moved      its host has another address
//	any leaf          dialable   its homes dial it
//	any leaf          unchecked  no home takes it, or it stands in for homes that are gone
type reachState uint8

const (
	unchecked  reachState = iota // a member that no prober has dialed
	moved                        // a member that no prober has dialed at its new address
	dialable                     // a member that a prober has dialed
	undialable                   // a leaf
	demoted                      // a leaf that was a settled member
)

func (s reachState) isLeaf() bool { return s == undialable || s == demoted }

// reachability detects NAT and firewalls. It asks other members to dial this node back (reach_dialback.go), and uses the
// results to choose the addresses that the publisher signs, and to run the node as a member or as a leaf. It repeats
// that when the host's address changes (reach_hostchange.go).
type reachability struct {
	node   *Node
	sought chan netip.Addr // buffered: a node that wanted to join at this leaf

	isFinishing atomic.Bool // the goroutine of finishFirstCheck runs

	// Node.mu guards this block.
	state        reachState
	proven       scope // the widest from which a dial back has arrived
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

// start signs the first addresses, and begins to watch them. guess is as in seeds.AdvertiseAddr.
func (re *reachability) start(guess string) {
	n := re.node
	n.mu.Lock()
	re.own.local = n.transport.Advertise.Addr()
	n.mu.Unlock()
	switch {
	case guess != "":
		// The address was chosen among the host's, and may change with them.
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

// whyLeafLocked returns why this node is a leaf, if it is one. Node.mu is held.
func (re *reachability) whyLeafLocked() string { return re.reason }

// moveCountLocked returns how often this node's address, or its router's, has changed. Node.mu is held.
func (re *reachability) moveCountLocked() int { return re.moves }

// whyNoLeaf returns why this node's configuration keeps it from being a leaf, or nil.
func (re *reachability) whyNoLeaf() error {
	switch {
	case re.node.settings.Leaf == LeafNever:
		return ErrLeafForbidden
	case re.node.identity == nil:
		return ErrLeafNeedsIdentity
	}
	return nil
}

// needsCheck reports whether a join must begin with a dial back. A node that others have joined is settled, and is
// left to reach_demotion.go.
func (re *reachability) needsCheck() bool {
	re.node.mu.RLock()
	defer re.node.mu.RUnlock()
	return re.needsCheckLocked()
}

// needsCheckLocked is needsCheck while Node.mu is held.
func (re *reachability) needsCheckLocked() bool {
	return re.state == moved || re.state == unchecked && re.node.view.isAlone()
}

// isUnchecked reports whether this node counts as a member, and none has dialed it back.
func (re *reachability) isUnchecked() bool {
	re.node.mu.RLock()
	defer re.node.mu.RUnlock()
	return re.state == unchecked || re.state == moved
}

// checkAtMember has some member dial back, and applies the result. It is no error if none can be asked.
func (re *reachability) checkAtMember(ctx context.Context) error {
	probers := re.probers()
	if len(probers) == 0 {
		return nil
	}
	if rest := probers[1:]; len(rest) > 0 {
		// If the first prober is silent, this node may have left its site. So the second is one of the farthest.
		i := slices.Index(rest, farthest(rest)[0])
		rest[0], rest[i] = rest[i], rest[0]
	}
	var attempts []dialrace.Attempt[*proberReport]
	for _, p := range probers[:min(len(probers), demotionChecks)] {
		ask := func(ctx context.Context) (*proberReport, error) {
			if !re.isUnchecked() {
				return nil, errOverruled // a concurrent check has settled it
			}
			return re.ask(ctx, p.Record)
		}
		attempts = append(attempts, dialrace.Attempt[*proberReport]{Run: ask, FallbackDelay: 2 * re.dialBackPatience()})
	}
	report, winner, _ := dialrace.First(ctx, attempts)
	if winner < 0 {
		return nil
	}
	return re.applyFirstReport(ctx, report)
}

// finishFirstCheck goes on with the check that a join has left open, while some member can make it. It does not wait.
// A lasting refusal is left to watchInbound, since each attempt to become a leaf disturbs the node's connections.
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

// applyFirstReport acts on the word of one prober, for a node that joins or has moved.
func (re *reachability) applyFirstReport(ctx context.Context, report *proberReport) error {
	if report.reached() {
		return re.accept(report)
	}
	return re.becomeLeaf(ctx, &failure{proberReport: report, probers: 1}, undialable)
}

// accept records that a prober has reached this member.
func (re *reachability) accept(report *proberReport) error {
	return re.node.publisher.update("sign the mapped address", func() error { return re.acceptLocked(report) })
}

// acceptLocked is accept while Node.mu is held.
func (re *reachability) acceptLocked(report *proberReport) error {
	if re.state.isLeaf() || report.Addr.Addr() != re.own.local {
		return nil // another prober or a move was sooner
	}
	if err := re.setMappingLocked(re.mappingOfLocked(report)); err != nil {
		return err
	}
	re.state = dialable
	re.proven = max(re.proven, report.proves())
	return nil
}

// mappingOfLocked returns the mapping that this node has after a report in its favour. Node.mu is held.
func (re *reachability) mappingOfLocked(report *proberReport) mapping {
	m, present := report.mapped, re.own.mapped
	if !m.ip.IsValid() || m.ip == present.ip || m.scope < present.scope {
		// The prober has found nothing new, or is nearer than those that the present mapping serves.
		return present
	}
	isNew := re.needsCheckLocked() || re.state.isLeaf()
	m.main = (isNew || present.main) && report.Cause != nil && m.ip.Is4() == re.own.local.Is4()
	return m
}

// errOverruled ends a check, or a change to a leaf, that a dial back or a move has overtaken.
var errOverruled = errors.New("the check is out of date")

// becomeLeaf makes this node a leaf of the prober that could not dial it. It returns a [*DialBackError] if the node
// cannot be a leaf.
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
			// Another seed has reached this node meanwhile, or the check was of an address that it no longer has.
			return errOverruled
		case why.NoLeaf != nil, re.state.isLeaf():
			// The node may not be a leaf, which is reported below, or a concurrent check has made it one.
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

// noteAdmittedLocked follows the first member list of a leaf.
// It says so, and starts the checks that may make a member of it.
// Node.mu is held.
func (re *reachability) noteAdmittedLocked() {
	n := re.node
	switch {
	case n.settings.Leaf == LeafAlways: // Start has said it
	case n.settings.Observer:
		n.log.Debug("this node is a leaf: " + re.reason)
	default:
		n.log.Info("this node is a leaf: " + re.reason + "; all its traffic uses outbound connections")
		n.spawn(re.awaitDialable)
	}
}

// setLeafLocked changes this node's record, and hands the question of who is alive to the homes or to memberlist.
// Node.mu is held.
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
		if n.presence.isVouchedForLocked(r) {
			n.liveness.stopLocked(r)
			n.presence.failUnlessVouchedLocked(r.Key)
		} else {
			n.liveness.checkOrFailLocked(r.Key)
		}
	}
	return nil
}

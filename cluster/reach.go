package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// A node that cannot be dialed is a leaf. It is in every member list and in no memberlist, whose probes and gossip
// a crowd of absent leaves would use up. It keeps a tether to two homes instead. These files have the parts:
//
//	reach.go     whether this node is a leaf, and the change in both directions
//	dialback.go  the check that decides it; deaf.go repeats it for a member that nobody dials
//	leafjoin.go  the join of a leaf
//	homes.go     a leaf chooses and keeps its homes; lodging.go is one of them, alias.go one at another address
//	guests.go    a home admits and serves its leaves
//	feed.go      a home tells its leaves the member list, and the members its leaves
//	vouching.go  what a node makes of that; watching.go connects a member to the homes
//	callback.go  connections to a leaf
//	move.go      a change of address, of a leaf or a member

// LeafMode says whether a node is a leaf: a member that only dials, as behind NAT.
type LeafMode uint8

const (
	LeafAuto   LeafMode = iota // a leaf while it cannot be dialed, if it has an identity
	LeafAlways                 // a leaf from its start
	LeafNever                  // if it cannot be dialed, its join fails
)

// Reasons why a node that cannot be dialed does not become a leaf; see [DialBackError].
var (
	ErrLeafForbidden     = errors.New("it is configured never to be a leaf")
	ErrLeafNeedsIdentity = errors.New("only a node with an identity can be a leaf")
	ErrNeedsUpgrade      = errors.New("leaves need all members upgraded")
)

// Reach says how other nodes reach this one.
type Reach struct {
	Leaf   bool
	Forced bool     // by LeafAlways
	Reason string   // why it is a leaf
	Homes  []string // that it is connected to now
	Guests int      // leaves that this node is a home to
	Bound  string   // the ip:port that it listens on
	Moves  int      // changes of its address, or of its router's
}

// reach finds out whether this node can be dialed, makes a leaf or a member of it, and follows its host to another
// address. Node.mu guards its fields.
type reach struct {
	node     *Node
	dialable bool   // a member has dialed back since the latest move
	reason   string // why the node is a leaf
	judge    string // the member that could not dial back
	moves    int
	moved    await.Bell
}

func newReach(n *Node) *reach {
	re := &reach{node: n}
	if n.settings.Leaf == LeafAlways {
		re.reason = "it is configured to be one"
	}
	return re
}

// whyLeaf returns why this node is a leaf, if it is one. Node.mu is held.
func (re *reach) whyLeaf() string { return re.reason }

// moveCount returns how often this node's address, or its router's, has changed. Node.mu is held.
func (re *reach) moveCount() int { return re.moves }

// Reach returns how other nodes reach this one.
func (n *Node) Reach() Reach {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return Reach{
		Leaf:   n.publisher.saysLeaf(),
		Forced: n.settings.Leaf == LeafAlways,
		Reason: n.reach.whyLeaf(),
		Homes:  n.homes.names(),
		Guests: n.guests.count(),
		Bound:  n.transport.Bound.String(),
		Moves:  n.reach.moveCount(),
	}
}

// IsLeaf reports whether the member of that name is a leaf.
func (n *Node) IsLeaf(name string) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	r := n.find(name)
	return r != nil && r.Leaf
}

func (n *Node) isLeaf() bool { return n.transport.Leaf.Load() }

// whyNoLeaf returns why this node's configuration keeps it from being a leaf, or nil.
func (re *reach) whyNoLeaf() error {
	switch {
	case re.node.settings.Leaf == LeafNever:
		return ErrLeafForbidden
	case re.node.identity == nil:
		return ErrLeafNeedsIdentity
	}
	return nil
}

// needsCheck reports whether it is still open if the node at addr can dial this one. A node that others have joined
// is dialable, unless it has moved since.
func (re *reach) needsCheck(addr netip.AddrPort) bool {
	n := re.node
	n.mu.RLock()
	joined := n.table.Live > 1 && re.moves == 0
	n.mu.RUnlock()
	return !joined && re.isUnchecked() && addr.Addr() != n.address().Addr()
}

// isUnchecked reports whether this node counts as a member, and none has dialed it back.
func (re *reach) isUnchecked() bool {
	n := re.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	return !re.dialable && !n.publisher.saysLeaf()
}

// checkAtMember has some member dial back, and applies the result. It is no error if none can be asked.
func (re *reach) checkAtMember(ctx context.Context) error {
	for _, addr := range pick(re.checkers(), 3) {
		if !re.isUnchecked() {
			break
		}
		if verdict, err := re.checkOwnAddress(ctx, addr); err == nil {
			return re.applyVerdict(ctx, addr, verdict)
		}
	}
	return nil
}

// checkers returns the addresses of the live members on other hosts that can dial back.
func (re *reach) checkers() (addrs []netip.AddrPort) {
	own := re.node.address().Addr()
	for _, r := range re.node.live() {
		if r.Addr.Addr() != own && !r.Leaf && wire.HasOnePort(r.Instance) {
			addrs = append(addrs, r.Addr)
		}
	}
	return addrs
}

// applyVerdict acts on the result of a check at addr. It returns the verdict if the node neither can be dialed nor
// has become a leaf.
func (re *reach) applyVerdict(ctx context.Context, addr netip.AddrPort, verdict *DialBackError) error {
	n := re.node
	n.mu.Lock()
	if verdict.Cause == nil {
		re.dialable = true
	}
	dialable := re.dialable // also if another seed has got through meanwhile
	n.mu.Unlock()
	if dialable {
		return nil
	}
	verdict.NoLeaf = re.whyNoLeaf()
	if verdict.NoLeaf != nil {
		return verdict
	}
	err := n.publisher.update("become a leaf", func() error {
		if !n.publisher.saysLeaf() {
			re.reason = verdict.Reason()
			re.judge = verdict.Member
		}
		return re.setLeaf(true)
	})
	if err == nil {
		err = n.homes.lodgeAtSeed(ctx, addr)
	}
	if refused, ok := errors.AsType[*refusedError](err); ok && refused.isLasting() {
		verdict.NoLeaf = refused
		return verdict
	}
	return err
}

// noteLodged follows the first member list of a leaf. It says so, and starts the checks that may make a member of it.
// Node.mu is held.
func (re *reach) noteLodged() {
	n := re.node
	switch {
	case n.settings.Leaf == LeafAlways: // Start has said it
	case n.settings.Observer:
		n.log.Debug("this node is a leaf: " + re.reason)
	default:
		n.log.Info("this node is a leaf: " + re.reason + "; it sends and receives everything through connections of its own")
		n.spawn(re.awaitDialable)
	}
}

// setLeaf changes this node's record, and hands the question of who is alive to the homes or to memberlist.
// Node.mu is held.
func (re *reach) setLeaf(leaf bool) error {
	n := re.node
	if n.publisher.saysLeaf() == leaf {
		return nil
	}
	change := func(md *codec.Metadata) {
		md.Leaf = leaf
		md.Home = false
	}
	if err := n.publisher.fit(change); err != nil {
		return err
	}
	n.transport.Leaf.Store(leaf)
	if !leaf {
		re.reason = ""
	}
	n.guests.dropAll()
	n.homes.reset()
	n.vouching.dropSources()
	for _, r := range slices.Collect(n.table.All()) {
		n.vouching.updateWatch(r)
		if n.vouching.isVouchedFor(r) {
			n.liveness.stop(r)
			n.vouching.failUnlessVouched(r.Key)
		} else {
			n.liveness.checkOrFail(r.Key)
		}
	}
	return nil
}

// The pauses between the checks of a leaf. The first is short, since a busy moment may have made it one.
const (
	recheckMin = 2 * time.Second
	recheckMax = 10 * time.Minute
)

// awaitDialable makes a member of this leaf when it can be dialed.
func (re *reach) awaitDialable() {
	n := re.node
	pauses := await.Backoff{Min: recheckMin, Max: recheckMax}
	for {
		stranded := re.isStranded()
		admitted := n.transport.Admitted.Load()
		if stranded {
			pauses.Reset()
		}
		select {
		case <-time.After(pauses.Next()):
		case <-re.moved.Next():
			pauses.Reset()
			continue
		case <-n.ctx.Done():
			return
		}
		if home, ok := re.isDialableAgain(); ok {
			re.becomeMember(home)
			return
		}
		if stranded && n.transport.Admitted.Load() != admitted && re.isStranded() {
			re.becomeMember(netip.AddrPort{})
			return
		}
	}
}

// isStranded reports whether all members that could be homes have left, and no seed can come back. None can dial this
// leaf back then, and it could name none to a node that joins it. So the dial of such a node has to do, though it may
// come from behind the same router.
func (re *reach) isStranded() bool {
	n := re.node
	hasSeed := slices.ContainsFunc(n.Seeds(), func(s SeedStatus) bool { return !errors.Is(s.Err, ErrSelf) })
	return !hasSeed && len(n.Reach().Homes) == 0 && len(n.homes.candidates()) == 0
}

// isDialableAgain reports whether all homes can dial this leaf, and also the member that could not. A home may be
// in the same network as the leaf. It returns the address of a home.
func (re *reach) isDialableAgain() (home netip.AddrPort, ok bool) {
	n := re.node
	n.mu.RLock()
	lodgings := n.homes.all()
	judge := n.table.Current(re.judge)
	n.mu.RUnlock()
	for _, l := range lodgings {
		if re.advertisesLoopbackTo(l.addr) || !re.checkOverTether(l.conn) {
			return home, false
		}
		home = l.addr
	}
	if !home.IsValid() || !judge.Alive() || judge.Leaf || slices.ContainsFunc(lodgings, func(l *lodging) bool { return l.name == judge.Name }) {
		return home, home.IsValid()
	}
	verdict, err := re.checkOwnAddress(n.ctx, judge.Addr)
	return home, err == nil && verdict.Cause == nil
}

// becomeMember ends this node's time as a leaf. home is zero if no member has dialed back.
func (re *reach) becomeMember(home netip.AddrPort) {
	n := re.node
	err := n.publisher.update("become a member", func() error {
		re.dialable = home.IsValid()
		return re.setLeaf(false)
	})
	if err != nil {
		return // the node is stopping
	}
	n.log.Info("this node can be dialed now, and is no longer a leaf")
	n.publisher.announceRecord()
	if home.IsValid() {
		_ = n.joiner.attempt(n.ctx, home) // after a failure, liveness checks ask for further exchanges
	}
}

package netconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
)

// Dial connects to a listener of target, which is a node or a group such as "@api". ctx bounds only the dial.
// The result is a [*Conn].
//
// A dial to a group takes a member at random. It goes on to the next at once if that refuses, and after a
// quarter of a second if it is silent; such a member then comes last for five seconds.
//
// An error is a [*DialError]. It wraps one of this package, a [*cluster.LookupError], a [*codec.NameError],
// an error of package identity or of the network, or the cause of ctx.
func (n *Network) Dial(ctx context.Context, target, listener string) (net.Conn, error) {
	c, err := n.dial(ctx, route{target: target}, listener)
	if err != nil {
		return nil, err // and not a nil *Conn
	}
	return c, nil
}

// route says whom to dial.
type route struct {
	target string // the node or group
	member string // of that group, to try first; "": any
	alone  bool   // the member has just taken a connection, so no other is tried beside it

	// unneeded is closed when nobody waits for the connection any more; it may be nil. A dial that still waits for
	// its turn then gives up. One that has begun goes on, so that the next request finds its connection.
	unneeded <-chan struct{}
}

// group returns the group that is dialed, or "".
func (r route) group() string {
	if codec.IsGroup(r.target) {
		return r.target
	}
	return ""
}

func (n *Network) dial(ctx context.Context, r route, listener string) (c *Conn, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.dialing, func() { cancel(ErrClosed) })()
	err = cmp.Or(codec.ValidTarget(r.target), codec.ValidListener(listener))
	if err == nil && r.target != n.node.Name() {
		err = n.vigil.Await(ctx)
	}
	switch {
	case err != nil:
	case n.isStopping():
		err = ErrClosed
	case r.alone:
		c, err = n.dialNode(ctx, r.member, listener, r)
	case codec.IsGroup(r.target):
		c, err = n.dialGroup(ctx, r, listener)
	default:
		c, err = n.dialNode(ctx, r.target, listener, r)
	}
	if errors.Is(err, errUnneeded) {
		return nil, err // nobody sees it, so it is not counted
	}
	if err != nil && r.alone {
		err = fmt.Errorf("%s: %w", r.member, err)
	}
	if err != nil {
		return nil, n.dialFailed(r.target, listener, err)
	}
	n.count(&n.stats.Dialed)
	if c.relayed {
		n.count(&n.stats.Relayed)
	}
	return c, nil
}

func (n *Network) dialFailed(target, listener string, err error) error {
	n.count(&n.stats.DialFailed)
	return &DialError{Target: target, Listener: listener, Err: err}
}

// dialNode connects to one node, which is the target of r or a member of it.
func (n *Network) dialNode(ctx context.Context, node, listener string, r route) (*Conn, error) {
	c, err := n.connect(ctx, node, listener, r)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	stopping := n.stopping
	if !stopping {
		n.addLocked(c)
	}
	n.mu.Unlock()
	if stopping {
		c.closeSocket()
		return nil, ErrClosed
	}
	return c, nil
}

// connect returns a connection that has passed its handshake. The caller owns its socket.
func (n *Network) connect(ctx context.Context, node, listener string, r route) (*Conn, error) {
	member, err := n.lookup(node)
	if err != nil {
		return nil, err
	}
	done, err := n.peers.awaitTurn(ctx, node, n.pacerFor(member), r.unneeded)
	if err != nil {
		return nil, fmt.Errorf("waiting for other dials to that node: %w", err)
	}
	defer done()
	if member, err = n.lookup(node); err != nil { // the wait may have been long
		return nil, err
	}

	begun := time.Now()
	socket, relayed, err := n.reach(ctx, member)
	if err != nil {
		return nil, err
	}
	reached := time.Now()
	ctx, cancel := n.withDialTimeout(ctx) // anew, since the node has answered
	defer cancel()
	_, spliced := socket.(*underlay.Spliced)
	c := n.newConn(socket, true)
	c.relayed = relayed
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
	err = c.ask(node, member.Instance, codec.DialRequest{
		Spliced:  spliced,
		Instance: n.node.Instance(),
		Token:    n.tokenFor(node),
		From:     n.node.Name(),
		Listener: listener,
		Group:    r.group(),
	})
	if err == nil {
		err = c.beginHolding(ctx)
	}
	switch {
	case !stop():
		err = await.Cause(ctx)
	case err == nil:
		n.peers.noteConnected(node, relayed, time.Since(begun), time.Since(reached))
		return c, nil
	case hungUp(err):
		err = errors.New("it hung up during the handshake: it is stopping or overloaded, or rejects this node's certificate (see its log)")
	}
	c.closeSocket()
	return nil, cause(err)
}

// withDialTimeout bounds one step of a dial.
func (n *Network) withDialTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	late := fmt.Errorf(`no answer within %v ("parley doctor" checks the way): %w`, n.cfg.DialTimeout, os.ErrDeadlineExceeded)
	return context.WithTimeoutCause(ctx, n.cfg.DialTimeout, late)
}

// lookup returns a live member that may take connections.
func (n *Network) lookup(node string) (cluster.Member, error) {
	member, listed := n.node.Member(node)
	if !listed || member.Status != cluster.Alive {
		_, err := n.node.Lookup(node, underlay.ServiceCalls)
		return member, cmp.Or(err, cluster.ErrUnknownNode) // it has appeared in between
	}
	if !member.OnePort {
		return member, fmt.Errorf("%w: it runs an earlier release (upgrade it)", ErrUnsupported)
	}
	return member, nil
}

// reach returns a bare connection to member: a direct one if that is quick, or else the first of any way.
func (n *Network) reach(ctx context.Context, member cluster.Member) (_ net.Conn, relayed bool, _ error) {
	ctx, cancel := n.withDialTimeout(ctx)
	defer cancel()
	direct := func(ctx context.Context) (net.Conn, error) { return n.reachDirectly(ctx, member) }
	throughRelay := func(ctx context.Context) (net.Conn, error) { return n.reachThroughRelay(ctx, member) }
	socket, winner, errs := race(ctx, []attempt[net.Conn]{
		{run: direct, patience: n.peers.patienceForDirect(member.Name)},
		{run: throughRelay},
	})
	switch {
	case winner >= 0:
		return socket, winner == 1, nil
	case len(errs) == 1, errs[1] == errNoRelay, errors.Is(errs[0], ErrUnsupported):
		return nil, false, errs[0]
	}
	return nil, false, fmt.Errorf("%w; %v", errs[0], errs[1]) // a relay's claim is only text
}

func (n *Network) reachDirectly(ctx context.Context, member cluster.Member) (net.Conn, error) {
	addr, err := netip.ParseAddrPort(member.Addr)
	if err != nil {
		return nil, err
	}
	socket, err := underlay.DialConnections(ctx, n.node.Router(), member.Name, addr.Addr())
	switch {
	case err == nil:
		return socket, nil
	case ctx.Err() != nil:
		err = await.Cause(ctx)
	case errors.Is(err, underlay.ErrDirect):
		return nil, fmt.Errorf("%w: it is stopping, or was not started by parley.Start", ErrUnsupported)
	}
	if member.Leaf {
		return nil, cause(err)
	}
	return nil, fmt.Errorf("at %s: %w", member.Addr, cause(err))
}

var errNoRelay = errors.New("no relay")

func (n *Network) reachThroughRelay(ctx context.Context, member cluster.Member) (net.Conn, error) {
	relays := n.mail.Relays(member.Name)
	if len(relays) == 0 || member.Name == n.node.Name() {
		return nil, errNoRelay
	}
	var attempts []attempt[net.Conn]
	for _, relay := range relays {
		through := func(ctx context.Context) (net.Conn, error) {
			return n.mail.DialThrough(ctx, relay, member.Name, member.Instance)
		}
		attempts = append(attempts, attempt[net.Conn]{run: through, patience: n.peers.patience(member.Name)})
	}
	socket, winner, errs := race(ctx, attempts)
	if winner < 0 {
		return nil, fmt.Errorf("via %s: %w", relays[0], errs[0])
	}
	return socket, nil
}

// pacerFor returns the name under which dials to member are paced, or "" if they are not. Each dial to a leaf is a
// call, and calls are limited by the leaf; those that a home splices also by the home, for all leaves together.
func (n *Network) pacerFor(member cluster.Member) string {
	switch own := n.node.Name(); {
	case !member.Leaf, member.Name == own:
		return ""
	case n.node.IsLeaf(own), n.node.IsObserver():
		return own
	}
	return member.Name
}

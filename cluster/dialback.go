package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// To learn whether it can be dialed, a node asks a member to connect to its address and write the proof of a token.
// The node believes only the connection that arrives.

// The time that a dial back gets, beside three round trips. TCP repeats a lost SYN after one second and after three.
const (
	hastyDialBack   = 250 * time.Millisecond  // at the address of a router, which most joins try in vain
	quickDialBack   = 1500 * time.Millisecond // a mistake only makes a leaf for a moment
	patientDialBack = 3500 * time.Millisecond // a mistake fails the join
	maxDialBack     = 20 * time.Second
)

// dialBackRate limits the dials to one host, which a node could have named to trouble it.
var dialBackRate = pace.Rate{Every: 100 * time.Millisecond, Burst: 64}

// checkRate limits the dials for one name at other hosts than its own, since their outcomes show which ports are open.
var checkRate = pace.Rate{Every: recheckMin / 2, Burst: 16}

// Why a dial back has failed.
var (
	errPortRefused = errors.New("connection refused")
	errOtherAnswer = errors.New("another program is listening there")
	errLoopback    = errors.New("only this host can reach that address")
	errNotTried    = errors.New("not tried")
)

// DialBackError reports that this node cannot accept inbound connections, and why it did not become a leaf. It
// wraps [ErrUnreachableFrom] and NoLeaf.
type DialBackError struct {
	Member string         // the member that tried to connect
	Addr   netip.AddrPort // this node's advertised address
	SeenAs netip.Addr     // source address of this node's connection as seen by Member; differs from Addr behind NAT
	Cause  error          // why the connection attempt failed
	NoLeaf error          // ErrLeafForbidden, ErrLeafNeedsIdentity, ErrNeedsUpgrade with the member's name, or why no home accepted the node
}

func (e *DialBackError) Error() string {
	advice := "open that TCP port and advertise an address that reaches it"
	if e.Cause == errLoopback {
		advice = "bind or advertise a non-loopback address of this host"
	}
	if e.NoLeaf == ErrLeafNeedsIdentity {
		advice += ", or " + adviceIdentity
	}
	return fmt.Sprintf("%v %s, and %v; %s", ErrUnreachableFrom, e.where(), e.NoLeaf, advice)
}

func (e *DialBackError) Unwrap() []error { return []error{ErrUnreachableFrom, e.NoLeaf} }

// Reason describes the failed check, such as "hub cannot dial it at 192.168.1.2:7946 (no response)".
func (e *DialBackError) Reason() string {
	if e.Member == "" {
		return "it cannot be dialed " + e.where()
	}
	return e.Member + " cannot dial it " + e.where()
}

func (e *DialBackError) where() string {
	if e.Cause != errLoopback && e.SeenAs.IsValid() && e.SeenAs != e.Addr.Addr() {
		return fmt.Sprintf("at %v (it is behind NAT, and its connections come from %v)", e.Addr, e.SeenAs)
	}
	return fmt.Sprintf("at %v (%v)", e.Addr, e.Cause)
}

// advertisesLoopbackTo reports whether the node at addr is on another host, and this node's address is of no use there.
func (re *reachability) advertisesLoopbackTo(addr netip.AddrPort) bool {
	return re.node.address().Addr().IsLoopback() && !addr.Addr().IsLoopback()
}

// checkResult is the result of one check. Its Cause is nil if the dial back has arrived, or if none was asked for.
type checkResult struct {
	DialBackError
	outcome byte // as the member reports it
	copied  bool // the member sees another address or port than the connection has on this host
}

// askWhereSeen asks the node at member for no dial.
func (re *reachability) askWhereSeen(ctx context.Context, member netip.AddrPort) (*checkResult, error) {
	return re.sendCheck(ctx, member, wire.Check{})
}

// checkDialBack has the node at member dial own.
func (re *reachability) checkDialBack(ctx context.Context, member, own netip.AddrPort, patience time.Duration) (*checkResult, error) {
	return re.sendCheck(ctx, member, wire.Check{Addr: own, Patience: patience})
}

// sendCheck adds a token and the round trips to check, and has the node at member execute it.
func (re *reachability) sendCheck(ctx context.Context, member netip.AddrPort, check wire.Check) (*checkResult, error) {
	n := re.node
	conn, stream, err := n.dialer.openControl(ctx, nil, member, func() {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	v := &checkResult{DialBackError: DialBackError{Addr: check.Addr}}
	check.Token = wire.NewToken()
	check.Patience += 3 * conn.RoundTrip()
	if check.Addr.Addr().IsLoopback() && !member.Addr().IsLoopback() {
		// The member would dial its own host. The check then only asks where this node is seen.
		check.Addr = netip.AddrPort{}
		v.Cause = errLoopback
	}
	arrived, done := n.dialer.expect(check.Token)
	defer done()
	mlnet.Prolong(ctx, check.Patience+n.settings.profile.dial)
	conn.SetBeat(check.Patience + n.timing.beat()) // no beats flow, so this is the time for the answer
	body, err := n.dialer.greet(ctx, conn, member, wire.FrameCheck, check.Append(nil), wire.FrameChecked)
	if err != nil {
		return nil, err
	}
	checked, err := wire.ParseChecked(body)
	if err != nil {
		return nil, fmt.Errorf("responded, but not as a Parley node: %w", err)
	}
	if n.identity == nil {
		// Only the answer names the member. With certificates the handshake has told the dialer.
		n.dialer.Met(checked.Member, member)
	} else if peer, err := n.identity.Peer(stream.TLS); err != nil || peer.Name != checked.Member { // it would count as several probers
		return nil, cmp.Or(err, fmt.Errorf("responded as %s with the certificate of another node", checked.Member))
	}
	v.Member = checked.Member
	v.SeenAs = checked.SeenAs.Addr()
	v.outcome = checked.Outcome
	v.copied = checked.SeenAs != dial.AddrOf(conn.LocalAddr())
	switch {
	case !check.Addr.IsValid():
		// No dial was asked for.
	case checked.Outcome == wire.PortRefused:
		v.Cause = errPortRefused
	case checked.Outcome != wire.Connected:
		v.Cause = mlnet.ErrNoAnswer
	case !awaitArrival(ctx, arrived, check.Patience):
		// The member has connected to something, but the token has not arrived here.
		v.Cause = errOtherAnswer
	}
	return v, context.Cause(ctx)
}

// awaitArrival reports whether a dial back arrives within d, and closes it.
func awaitArrival(ctx context.Context, arrived <-chan net.Conn, d time.Duration) bool {
	mlnet.Prolong(ctx, 2*d)
	select {
	case conn := <-arrived:
		_ = conn.Close()
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}
	return false
}

// checkOverControl reports whether a home can dial this leaf at own.
func (re *reachability) checkOverControl(home *control.Conn, own netip.AddrPort) bool {
	n := re.node
	check := wire.Check{Addr: own, Token: wire.NewToken(), Patience: quickDialBack + 3*home.RoundTrip()}
	arrived, done := n.dialer.expect(check.Token)
	defer done()
	return home.Send(wire.FrameCheck, check.Append(nil)) && awaitArrival(n.ctx, arrived, check.Patience+2*home.RoundTrip())
}

// serveCheck answers a stream that begins with a FrameCheck.
func (re *reachability) serveCheck(conn *control.Conn, stream *mlnet.ControlStream, body []byte) error {
	n := re.node
	check, err := wire.ParseCheck(body)
	if err != nil {
		return err
	}
	from := dial.AddrOf(conn.RemoteAddr())
	if n.isLeaf() {
		// The asker has this leaf as its seed. The refusal names members to try instead.
		re.noteSought(from.Addr())
		return n.homeServer.refuse(conn, wire.RefusedForGood, "the node is a leaf")
	}
	if n.identity != nil && (check.Key != "" || check.Addr.IsValid() && check.Addr.Addr() != from.Addr()) {
		// The dial goes to another host than the asker's, so a series of them could be a port scan.
		peer, err := n.identity.Peer(stream.TLS)
		if err != nil {
			return err
		}
		if !n.limiter.Allow("check "+peer.Name, checkRate) {
			return n.homeServer.refuse(conn, wire.RefusedForNow, "too many dial-back requests from this name")
		}
	}
	var outcome byte
	var allowed bool
	if check.Key != "" {
		outcome, allowed = re.findDetour(check)
	} else {
		outcome, allowed = re.dialBack(check, from.Addr())
	}
	if !allowed {
		return n.homeServer.refuse(conn, wire.RefusedForNow, "too many dial-back requests for this host")
	}
	if err := conn.Write(wire.FrameChecked, wire.Checked{Member: n.name, SeenAs: from, Outcome: outcome}.Append(nil)); err != nil {
		return err
	}
	if query, err := wire.ParseQuery(body); err == nil {
		return n.joiner.answerQuery(conn, query)
	}
	return nil
}

// findDetour executes a check that names a member.
func (re *reachability) findDetour(check wire.Check) (outcome byte, allowed bool) {
	n := re.node
	r := n.record(check.Key)
	if r == nil || r.Leaf {
		return wire.NoAnswer, true
	}
	if !n.limiter.Allow("detour "+r.Name, checkRate) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(n.ctx, min(check.Patience, maxDialBack))
	defer cancel()
	for n.transport.Ping(ctx, n.dialer.anyPath(r), r.Addr, r.Name, r.Key, maxDialBack) != nil {
		if !await.Sleep(ctx, time.Second) { // the dialer may have been between two attempts
			return wire.NoDetour, true
		}
	}
	return wire.Connected, true
}

// dialBack executes the check of a node at the host from.
func (re *reachability) dialBack(check wire.Check, from netip.Addr) (outcome byte, allowed bool) {
	n := re.node
	host := check.Addr.Addr()
	if seeds.CheckHost(host) != nil || host.IsLoopback() && !from.IsLoopback() || host.IsLinkLocalUnicast() && !from.IsLinkLocalUnicast() {
		// The address is of no single host, or would aim this node at its own host or link.
		return wire.NoAnswer, true
	}
	if !n.limiter.Allow("dial back "+host.String(), dialBackRate) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(n.ctx, min(check.Patience, maxDialBack))
	defer cancel()
	proof := check.Token.Proof()
	conn, err := n.dialer.dialWithPreamble(ctx, check.Addr, wire.Preamble(wire.PreambleToken, proof[:]))
	switch {
	case err == nil:
		_ = conn.Close()
		return wire.Connected, true
	case sockerr.Refused(err):
		return wire.PortRefused, true
	}
	return wire.NoAnswer, true
}

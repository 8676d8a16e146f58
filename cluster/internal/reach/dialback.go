package reach

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// To learn whether it is reachable, a node sends a member a random token, and asks it to connect back and prove that it
// knows the token. The node trusts only the arrival of that connection, not the member's report.

// These are the dial-back timeouts, to which three round trips are added. TCP retransmits a lost SYN after one second
// and after three, so quickDialBack tolerates one loss and longDialBack two.
const (
	shortDialBack = 250 * time.Millisecond  // for a router's address, which is usually unreachable
	quickDialBack = 1500 * time.Millisecond // when a false negative only makes the node a leaf briefly
	longDialBack  = 3500 * time.Millisecond // when a false negative fails the join
	maxDialBack   = 20 * time.Second
)

// ErrLoopback is the Cause for a loopback address that a node on another host would have to dial.
var ErrLoopback = errors.New("only this host can reach that address")

var (
	errPortRefused = errors.New("connection refused")
	errOtherAnswer = errors.New("another program is listening there")
	errNotTried    = errors.New("not tried")
)

// advertisesLoopbackTo reports whether this node advertises a loopback address while the node at addr is on another
// host.
func (re *Monitor) advertisesLoopbackTo(addr netip.AddrPort) bool {
	return re.Roster.Self().Addr.Addr().IsLoopback() && !addr.Addr().IsLoopback()
}

// Result is the result of one dial-back check. Its Cause is nil if the dial-back arrived, or if none was
// requested.
type Result struct {
	Failure
	outcome    byte // as reported by the member
	translated bool // the member sees a different source address or port than this host does
}

// AskWhereSeen asks the node at member which source address it sees, without requesting a dial-back.
func (re *Monitor) AskWhereSeen(ctx context.Context, member netip.AddrPort) (*Result, error) {
	return re.sendCheck(ctx, member, wire.Check{})
}

// Check asks the node at member to dial this node at own. It does not act on the result.
func (re *Monitor) Check(ctx context.Context, member, own netip.AddrPort) (*Result, error) {
	return re.checkDialBack(ctx, member, own, quickDialBack)
}

func (re *Monitor) checkDialBack(ctx context.Context, member, own netip.AddrPort, timeout time.Duration) (*Result, error) {
	return re.sendCheck(ctx, member, wire.Check{Addr: own, Timeout: timeout})
}

// sendCheck asks the node at member to execute check, after adding a token and extending the timeout by three round
// trips.
func (re *Monitor) sendCheck(ctx context.Context, member netip.AddrPort, check wire.Check) (v *Result, err error) {
	err = mlnet.RepeatStep(ctx, func() (err error) {
		v, err = re.sendCheckOnce(ctx, member, check)
		return err
	})
	return v, err
}

func (re *Monitor) sendCheckOnce(ctx context.Context, member netip.AddrPort, check wire.Check) (*Result, error) {
	v := &Result{Addr: check.Addr}
	check.Token = wire.NewToken()
	if check.Addr.Addr().IsLoopback() && !member.Addr().IsLoopback() {
		// The member would dial its own host, so ask only for the source address.
		check.Addr = netip.AddrPort{}
		v.Cause = ErrLoopback
	}
	arrived, done := re.Dialer.Expect(check.Token)
	defer done()

	var source netip.AddrPort
	checked, err := re.Dialer.Check(ctx, member, func(roundTrip time.Duration, local netip.AddrPort) wire.Check {
		source = local
		check.Timeout += 3 * roundTrip
		return check
	})
	if err != nil {
		return nil, err
	}
	v.Member = checked.Member
	v.SeenAs = checked.SeenAs.Addr()
	v.outcome = checked.Outcome
	v.translated = checked.SeenAs != source
	switch {
	case !check.Addr.IsValid():
	case checked.Outcome == wire.PortRefused:
		v.Cause = errPortRefused
	case checked.Outcome != wire.Connected:
		v.Cause = mlnet.ErrNoAnswer
	case re.port.IsPrivate:
		// The member hangs up after the token, so this node may be unable to identify and accept the connection. On
		// loopback, nothing else can have answered.
	case !awaitArrival(ctx, arrived, check.Timeout):
		// The member connected to something, but the token did not arrive here.
		v.Cause = errOtherAnswer
	}
	return v, context.Cause(ctx)
}

func awaitArrival(ctx context.Context, arrived <-chan net.Conn, d time.Duration) bool {
	mlnet.ExtendDeadline(ctx, 2*d)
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
func (re *Monitor) checkOverControl(home *control.Conn, own netip.AddrPort) bool {
	check := wire.Check{Addr: own, Token: wire.NewToken(), Timeout: quickDialBack + 3*home.RoundTrip()}
	arrived, done := re.Dialer.Expect(check.Token)
	defer done()
	return home.Send(wire.FrameCheck, check.Append(nil)) && awaitArrival(re.Ctx, arrived, check.Timeout+2*home.RoundTrip())
}

// detourTime is how long a prober searches for a route through other members.
const detourTime = 4 * time.Second

// askForDetour returns wire.Connected if the prober at addr can reach this node by any route, and
// wire.NoIndirectRoute if it cannot.
func (re *Monitor) askForDetour(ctx context.Context, addr netip.AddrPort) (outcome byte) {
	v, err := re.sendCheck(ctx, addr, wire.Check{Key: re.Key, Timeout: detourTime})
	if err != nil {
		return wire.NoAnswer
	}
	return v.outcome
}

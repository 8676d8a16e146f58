package dial

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A meeting is a splice that may turn out not to be needed. The home tells both ends at one moment where it sees
// them, and they dial each other from those ports. Each router takes the other's SYN for the answer to its own.
// Package wire has the steps.

// PurposeMeeting is that of the seal of an introduction. Without one, a caller could aim a leaf at any address
// through a home that only copies.
const PurposeMeeting = "meeting"

const (
	quickPunch = 400 * time.Millisecond // all that a user waits for routers that cannot be passed
	maxPunch   = 3 * time.Second

	maxConnects = 8    // for one meeting
	lowestPort  = 1024 // routers and hosts dial from higher ones
)

// punchSession is one end's view of a meeting.
type punchSession struct {
	wire.Introduction
	request wire.ConnectRequest
	via     net.Conn      // to the home
	lag     time.Duration // after which this end dials
}

// greeting is all that the caller writes before the leaf has answered. The home can choose none of it.
func (m punchSession) greeting() []byte { return tokenPreamble(m.request.Token) }

func (m punchSession) isOfOneSite() bool     { return m.Caller.Addr() == m.Leaf.Addr() }
func (m punchSession) isOfTwoFamilies() bool { return m.Caller.Addr().Is4() != m.Leaf.Addr().Is4() }

func (d *Dialer) isSealed(m punchSession) bool {
	return d.Cluster.VerifySeal(m.request.Meet, m.Seal, PurposeMeeting, m.request.Token[:], m.Signed()) == nil
}

// noteIntroduction remembers what a home has seen of this node and peer.
func (d *Dialer) noteIntroduction(m punchSession, peer *roster.Record) {
	sameSite := m.isOfOneSite() && d.isSealed(m)
	d.update(peer, func(p *path) {
		p.introduced = true
		p.sameSite = sameSite
		p.punchByIPv4 = p.punchByIPv4 || m.isOfTwoFamilies()
	})
}

// dialHomeForPunch connects to a home by usual. It tries IPv4 first if this node and peer have come in two families.
func (d *Dialer) dialHomeForPunch(ctx context.Context, toHome Request, peer *roster.Record, usual dialFunc) (found, error) {
	if toHome.use != forHolePunch || peer == nil || !d.known(peer).punchByIPv4 || d.Addr(toHome.To).Addr().Is4() {
		return usual(ctx, toHome)
	}
	var attempts []attempt
	for _, addr := range d.Candidates(toHome.To) {
		if addr.Addr().Is4() && seeds.IsPublic(addr.Addr()) { // a private one would need a proof
			run := func(ctx context.Context) (found, error) { return d.dialAt(ctx, toHome, addr) }
			attempts = append(attempts, attempt{Run: run, FallbackDelay: searchGap + d.roundTrip(toHome.To)})
		}
	}
	asUsual := func(ctx context.Context) (found, error) { return usual(ctx, toHome) }
	return first(ctx, append(attempts, attempt{Run: asUsual})...)
}

// mayAim reports whether a home that is reached at home may have a leaf dial peer.
func mayAim(home netip.Addr, peer netip.AddrPort) bool {
	ip := peer.Addr()
	return ip.IsGlobalUnicast() && peer.Port() >= lowestPort && (seeds.IsPublic(ip) || home.IsGlobalUnicast() && !seeds.IsPublic(home))
}

// punch dials peer from the port that the home has seen, and returns nil if that fails. It never gives up a pending
// SYN for a new one, which routers would take as invalid. But one that has rejected a SYN may admit the next.
func (d *Dialer) punch(ctx context.Context, m punchSession, peer netip.AddrPort, limit time.Duration) net.Conn {
	if !mayAim(AddrOf(m.via.RemoteAddr()).Addr(), peer) {
		return nil
	}
	if m.isOfTwoFamilies() || !d.isSealed(m) {
		// The two ends have no common address family, or the addresses are not the home's word.
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if !await.Sleep(ctx, m.lag) {
		return nil
	}
	for range maxConnects {
		if !d.limiter.Allow("punch "+m.request.Meet, RequestRate) {
			return nil
		}
		// The pause counts from here, since the own router admits the peer only while a connect is under way.
		next := time.Now().Add(10*time.Millisecond + rand.N(30*time.Millisecond))
		conn, err := d.Transport.Machine.DialFrom(ctx, AddrOf(m.via.LocalAddr()), peer)
		if err == nil {
			return conn
		}
		if !await.Sleep(ctx, time.Until(next)) {
			return nil
		}
	}
	return nil
}

// punchAsCaller is the caller's part. It goes on with a direct connection or with copied, and closes the other.
func (d *Dialer) punchAsCaller(ctx context.Context, q Request, m punchSession, limit time.Duration, relayed *underlay.Spliced) (found, error) {
	d.noteIntroduction(m, q.To)
	if d.known(q.To).start == afterTheLeaf {
		m.lag = min(relayed.OnwardRoundTrip+lagMargin, limit/3)
	}
	if m.isOfOneSite() { // few routers turn such a dial around
		d.Search(q.To)
	}
	if direct := d.punchAndGreet(ctx, m, limit); direct != nil {
		writeAnswer(direct, wire.Accepted)
		_ = relayed.Close()
		if q.use != forProbe {
			d.update(q.To, func(p *path) { p.punchState = punchWorked })
		}
		return found{direct, underlay.RoutePunched, m.Leaf}, nil
	}
	if ctx.Err() != nil {
		// The user has given up, or another way has won. That says nothing about the routers.
		_ = relayed.Close()
		return found{}, context.Cause(ctx)
	}
	d.Counts.PunchesFailed.Add(1)
	d.update(q.To, func(p *path) {
		// A timing that has worked before gets a second chance.
		if p.punchState != punchWorked {
			p.start = m.otherStart()
		}
		p.notePunchFailed()
	})
	switch p := d.known(q.To); {
	case p.sameSite && p.winner.IsValid() && !p.suspected:
		// The search has found the leaf at this site meanwhile.
		_ = relayed.Close()
		return d.dialAt(ctx, q, p.winner)
	case q.DirectOnly:
		_ = relayed.Close()
		return found{}, errNotDirect
	case !m.Copies:
		// The home only introduces.
		_ = relayed.Close()
		return found{}, errRelayOff
	}
	writeAnswer(relayed, wire.Accepted)
	return found{Conn: relayed}, nil
}

// punchAndGreet returns a connection on which the leaf has answered, or nil.
func (d *Dialer) punchAndGreet(ctx context.Context, m punchSession, limit time.Duration) net.Conn {
	begun := time.Now()
	conn := d.punch(ctx, m, m.Leaf, limit)
	if conn == nil || write(conn, m.greeting()) != nil {
		return nil
	}
	took := time.Since(begun)
	ctx, cancel := context.WithTimeout(ctx, max(limit-took, 3*(took-m.lag)))
	defer cancel()
	if _, err := d.readAnswer(ctx, conn); err != nil {
		return nil
	}
	return conn
}

// punchAsCallee is the called leaf's part. It returns the connection that the caller has chosen, or nil, and closes the others.
func (d *Dialer) punchAsCallee(ctx context.Context, request wire.ConnectRequest, via net.Conn) net.Conn {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	writeAnswer(via, wire.Meets)
	a, err := d.readAnswer(ctx, via)
	if err != nil || a.introduction == nil {
		_ = via.Close()
		return nil
	}
	m := punchSession{request: request, via: via, Introduction: *a.introduction}
	caller := d.Cluster.Current(request.From)
	if caller != nil {
		d.noteIntroduction(m, caller)
	}
	chosen, _, _ := dialrace.First(ctx, []dialrace.Attempt[net.Conn]{
		{Run: func(ctx context.Context) (net.Conn, error) { return d.AwaitAccepted(ctx, via) }},
		{Run: func(ctx context.Context) (net.Conn, error) { return d.punchAndAnswer(ctx, m) }},
	})
	if chosen == via && caller != nil { // so that the way back does not wait too
		d.update(caller, (*path).notePunchFailed)
	}
	return chosen
}

// punchAndAnswer writes nothing to a connection before that has shown the greeting.
func (d *Dialer) punchAndAnswer(ctx context.Context, m punchSession) (net.Conn, error) {
	conn := d.punch(ctx, m, m.Caller, maxPunch)
	if conn == nil {
		return nil, errNotDirect
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	got := make([]byte, len(m.greeting()))
	_, err := io.ReadFull(conn, got)
	if !stop() || err != nil || !bytes.Equal(got, m.greeting()) {
		_ = conn.Close()
		return nil, errNotDirect
	}
	writeAnswer(conn, wire.Accepted)
	return d.AwaitAccepted(ctx, conn)
}

// introduce is the home's part.
func (d *Dialer) introduce(request wire.ConnectRequest, caller, leaf net.Conn, willRelay bool) {
	i := wire.Introduction{Caller: AddrOf(caller.RemoteAddr()), Leaf: AddrOf(leaf.RemoteAddr()), Copies: willRelay}
	i.Seal, _ = d.Transport.Identity.Seal(PurposeMeeting, request.Token[:], i.Signed()) // without one, the ends do not dial
	d.writeAnswerWithBody(caller, wire.Meets, i.Append(nil))
	d.writeAnswerWithBody(leaf, wire.Meets, i.Append(nil))
}

// AddrOf returns an end of a TCP connection in its usual form.
func AddrOf(addr net.Addr) netip.AddrPort {
	tcp, _ := addr.(*net.TCPAddr)
	at := tcp.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap().WithZone(""), at.Port())
}

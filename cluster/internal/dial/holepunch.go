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

// Hole punching starts from a connection that a home relays between two leaves. The home sends both leaves an
// introduction, which lists the address and port at which it sees each. The leaves then dial each other from those
// ports, and each router treats the incoming SYN as a reply to its own leaf's SYN. If that fails, the leaves keep the
// relayed connection. Package wire documents the messages, and calls the procedure a meeting.

// PurposeMeeting is the purpose string for an introduction's seal (its signature). Without the seal, a caller could
// send a forged introduction over a relayed connection, and make a leaf dial any address.
const PurposeMeeting = "meeting"

const (
	quickPunch = 400 * time.Millisecond // time limit of a first attempt, which delays the caller if it fails
	maxPunch   = 3 * time.Second

	maxConnects = 8    // dials per hole punching attempt
	lowestPort  = 1024 // routers and hosts use source ports at or above this one
)

type punchSession struct {
	wire.Introduction
	request wire.ConnectRequest
	via     net.Conn      // connection to the home
	lag     time.Duration // delay before this end dials
}

// greeting returns the only bytes that the caller writes before the leaf has answered. The home cannot influence
// them.
func (m punchSession) greeting() []byte { return tokenPreamble(m.request.Token) }

func (m punchSession) isOfOneSite() bool     { return m.Caller.Addr() == m.Leaf.Addr() }
func (m punchSession) isOfTwoFamilies() bool { return m.Caller.Addr().Is4() != m.Leaf.Addr().Is4() }

func (d *Dialer) isSealed(m punchSession) bool {
	return d.Cluster.VerifySeal(m.request.Meet, m.Seal, PurposeMeeting, m.request.Token[:], m.Signed()) == nil
}

func (d *Dialer) noteIntroduction(m punchSession, peer *roster.Record) {
	sameSite := m.isOfOneSite() && d.isSealed(m)
	d.update(peer, func(p *path) {
		p.introduced = true
		p.sameSite = sameSite
		p.punchByIPv4 = p.punchByIPv4 || m.isOfTwoFamilies()
	})
}

// dialHomeForPunch connects to a home with the dial function usual. If this node and peer previously reached a home
// over different IP families, it tries the home's IPv4 addresses first.
func (d *Dialer) dialHomeForPunch(ctx context.Context, toHome Request, peer *roster.Record, usual dialFunc) (found, error) {
	if toHome.use != forHolePunch || peer == nil || !d.known(peer).punchByIPv4 || d.Addr(toHome.To).Addr().Is4() {
		return usual(ctx, toHome)
	}
	var attempts []attempt
	for _, addr := range d.Candidates(toHome.To) {
		if addr.Addr().Is4() && seeds.IsPublic(addr.Addr()) { // a private address would need verification
			run := func(ctx context.Context) (found, error) { return d.dialAt(ctx, toHome, addr) }
			attempts = append(attempts, attempt{Run: run, FallbackDelay: searchGap + d.roundTrip(toHome.To)})
		}
	}
	asUsual := func(ctx context.Context) (found, error) { return usual(ctx, toHome) }
	return first(ctx, append(attempts, attempt{Run: asUsual})...)
}

// mayAim reports whether a home at the given address may direct a leaf to dial peer.
func mayAim(home netip.Addr, peer netip.AddrPort) bool {
	ip := peer.Addr()
	return ip.IsGlobalUnicast() && peer.Port() >= lowestPort && (seeds.IsPublic(ip) || home.IsGlobalUnicast() && !seeds.IsPublic(home))
}

// punch dials peer from the source port that the home observed, and returns nil on failure. It never replaces a pending
// dial, because routers would treat the new SYN as invalid. It retries a rejected dial, because the router may accept
// the next SYN.
func (d *Dialer) punch(ctx context.Context, m punchSession, peer netip.AddrPort, limit time.Duration) net.Conn {
	if !mayAim(AddrOf(m.via.RemoteAddr()).Addr(), peer) {
		return nil
	}
	if m.isOfTwoFamilies() || !d.isSealed(m) {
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
		// Count the retry delay from the start of the dial, because the local router admits the peer only while a dial
		// is in progress.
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

// punchAsCaller runs the caller's side of hole punching. It returns a direct connection if possible, and otherwise the
// relayed one. It closes relayed unless it returns it.
func (d *Dialer) punchAsCaller(ctx context.Context, q Request, m punchSession, limit time.Duration, relayed *underlay.Spliced) (found, error) {
	d.noteIntroduction(m, q.To)
	if d.known(q.To).start == afterTheLeaf {
		m.lag = min(relayed.OnwardRoundTrip+lagMargin, limit/3)
	}
	if m.isOfOneSite() { // few routers support hairpinning, so look for a local address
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
		// The caller gave up or another route won, so this does not count as a failure.
		_ = relayed.Close()
		return found{}, context.Cause(ctx)
	}
	d.Counts.PunchesFailed.Add(1)
	d.update(q.To, func(p *path) {
		// Try the other start timing next, unless the current one has worked before.
		if p.punchState != punchWorked {
			p.start = m.otherStart()
		}
		p.notePunchFailed()
	})
	switch p := d.known(q.To); {
	case p.sameSite && p.winner.IsValid() && !p.suspected:
		// The search has found the leaf at this site in the meantime.
		_ = relayed.Close()
		return d.dialAt(ctx, q, p.winner)
	case q.DirectOnly:
		_ = relayed.Close()
		return found{}, errNotDirect
	case !m.Copies:
		// The home introduces leaves, but does not relay.
		_ = relayed.Close()
		return found{}, errRelayOff
	}
	writeAnswer(relayed, wire.Accepted)
	return found{Conn: relayed}, nil
}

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

// punchAsCallee runs the called leaf's side of hole punching. It returns the connection that the caller chose, or
// nil, and closes the others.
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
	if chosen == via && caller != nil { // record the failure, so that a dial in the other direction skips hole punching
		d.update(caller, (*path).notePunchFailed)
	}
	return chosen
}

// punchAndAnswer writes nothing until it has received the expected greeting.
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

// introduce runs the home's side of hole punching, by sending each end both addresses.
func (d *Dialer) introduce(request wire.ConnectRequest, caller, leaf net.Conn, willRelay bool) {
	i := wire.Introduction{Caller: AddrOf(caller.RemoteAddr()), Leaf: AddrOf(leaf.RemoteAddr()), Copies: willRelay}
	// If sealing fails, the leaves do not attempt hole punching.
	i.Seal, _ = d.Transport.Identity.Seal(PurposeMeeting, request.Token[:], i.Signed())
	d.writeAnswerWithBody(caller, wire.Meets, i.Append(nil))
	d.writeAnswerWithBody(leaf, wire.Meets, i.Append(nil))
}

func AddrOf(addr net.Addr) netip.AddrPort {
	tcp, _ := addr.(*net.TCPAddr)
	at := tcp.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap().WithZone(""), at.Port())
}

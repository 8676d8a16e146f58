package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// These tests check those claims of SECURITY.md about leaves and homes that need direct use of the protocol. All
// nodes and bystanders are on an in-memory network.

// A guardSite has two leaves, their two homes, and a member that accepts no leaves.
type guardSite struct {
	t                          *testing.T
	testPKI                    *testPKI
	hosts                      int
	home1, home2, server, a, b *Node
}

func forcedLeaf(c *Config) { c.Leaf = LeafAlways }

func throughHomes(c *Config) { c.NoLeafDirect = true }

func takesLeaves(count int) option { return func(c *Config) { c.MaxLeaves = count } }

func withGuardSite(t *testing.T, test func(*testing.T, *guardSite)) {
	simulated(t, func(t *testing.T) {
		s := &guardSite{t: t, testPKI: newPKI(t)}
		s.home1 = s.start("home1")
		s.home2, s.server = s.join("home2"), s.join("server", takesLeaves(-1))
		s.a, s.b = s.join("a", forcedLeaf, throughHomes), s.join("b", forcedLeaf, throughHomes)
		time.Sleep(5 * time.Second)
		s.wantHomes(s.a, "home1", "home2")
		s.wantHomes(s.b, "home1", "home2")
		test(t, s)
	})
}

func (s *guardSite) newAddress() string {
	s.hosts++
	return fmt.Sprintf("10.0.0.%d:7946", s.hosts)
}

func (s *guardSite) start(name string, options ...option) *Node {
	s.t.Helper()
	return s.testPKI.start(s.t, name, append(options, withBind(s.newAddress()), onLAN)...)
}

func (s *guardSite) join(name string, options ...option) *Node {
	s.t.Helper()
	n := s.start(name, options...)
	_, err := n.Join(s.t.Context(), s.home1.Addr())
	must(s.t, err)
	return n
}

func (s *guardSite) wantHomes(leaf *Node, names ...string) {
	s.t.Helper()
	testwait.For(s.t, fmt.Sprint("the homes of ", leaf.name, " are ", names), func() bool { return slices.Equal(leaf.Reach().Homes, names) })
}

func (s *guardSite) wantStatus(viewer *Node, name string, want Status) {
	s.t.Helper()
	if m, _ := viewer.Member(name); m.Status != want {
		s.t.Errorf("%s lists %s as %v, want %v", viewer.name, name, m.Status, want)
	}
}

// setFile writes a file into the identity directory of each node, and reloads the identity.
func (s *guardSite) setFile(name, text string, nodes ...*Node) {
	s.t.Helper()
	for _, n := range nodes {
		must(s.t, os.WriteFile(filepath.Join(n.identity.Dir(), name), []byte(text), 0o600))
		must(s.t, n.ReloadIdentity())
	}
}

// connectRequest returns a valid request by from to connect to the gossip port of leaf a, meeting at the named node.
func (s *guardSite) connectRequest(from *Node, meet string) wire.ConnectRequest {
	s.t.Helper()
	request, err := from.dialer.NewConnectRequest(s.a.roster.Self(), 0, meet)
	must(s.t, err)
	return request
}

func (s *guardSite) sealedBy(n *Node, request wire.ConnectRequest) wire.ConnectRequest {
	s.t.Helper()
	var err error
	request.Seal, err = n.identity.Seal(dial.PurposeConnect, request.Signed())
	must(s.t, err)
	return request
}

// callBacksAfter relays the connect requests to leaf a through a home, and returns the number of connections that the
// leaf makes.
func (s *guardSite) callBacksAfter(calls ...wire.ConnectRequest) int {
	s.t.Helper()
	before := s.a.Stats().Leaves.CallBacks
	for _, request := range calls {
		must(s.t, s.home1.dialer.sendByHome(s.a.roster.Self(), wire.UserMsg(wire.MsgConnect, request.Append(nil))))
	}
	time.Sleep(100 * time.Millisecond)
	return int(s.a.Stats().Leaves.CallBacks - before)
}

// serve makes n offer a service that keeps its connections open.
func (s *guardSite) serve(n *Node, service string, port int, shared bool) {
	s.t.Helper()
	ln := listenAt(s.t, fmt.Sprint(n.address().Addr(), ":", port))
	if shared {
		ln = friend.Of(n).Router().Share(ln)
	}
	acceptAll(s.t, ln, func(net.Conn, []byte) {})
	must(s.t, n.Advertise(service, fmt.Sprint(":", port)))
	time.Sleep(2 * time.Second)
}

// acceptAll accepts connections until the test finishes. It reads each to EOF and then calls ended.
func acceptAll(t *testing.T, ln net.Listener, ended func(conn net.Conn, got []byte)) {
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(t.Context(), func() { _ = conn.Close() })()
				got, _ := io.ReadAll(conn)
				ended(conn, got)
			})
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		serving.Wait()
	})
}

// bystander listens at addr. The returned function lists the bytes received on each connection from n's host.
func (s *guardSite) bystander(addr string, n *Node) func() [][]byte {
	var mu sync.Mutex
	var all [][]byte
	acceptAll(s.t, listenAt(s.t, addr), func(conn net.Conn, got []byte) {
		mu.Lock()
		defer mu.Unlock()
		if dial.AddrOf(conn.RemoteAddr()).Addr() == n.address().Addr() {
			all = append(all, got)
		}
	})
	return func() [][]byte {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(all)
	}
}

func (s *guardSite) dial(from *Node, to, service string) net.Conn {
	s.t.Helper()
	conn, err := from.DialService(s.t.Context(), to, service)
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// dialPort uses any route if via is empty.
func (s *guardSite) dialPort(from *Node, via string, to *Node, port uint16) (net.Conn, error) {
	return from.dialer.Dialer.Dial(s.t.Context(), dial.Request{To: from.roster.Record(to.key), Port: port, Via: via})
}

func closesSoon(conn net.Conn) bool {
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	_, err := conn.Read(make([]byte, 1))
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

func TestConnectRequestMustBeSignedFreshAndUnused(t *testing.T) {
	testwait.Heavy(t)
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		good := s.connectRequest(s.server, "server")
		if got := s.callBacksAfter(good); got != 1 {
			t.Fatalf("a valid request caused %d connections, want 1", got)
		}
		stranger := newPKI(t).start(t, "server", withBind(s.newAddress()))
		for name, spoil := range map[string]func(c wire.ConnectRequest) wire.ConnectRequest{
			"a replay":              func(wire.ConnectRequest) wire.ConnectRequest { return good },
			"no seal":               func(c wire.ConnectRequest) wire.ConnectRequest { c.Seal = nil; return c },
			"the seal of the home":  func(c wire.ConnectRequest) wire.ConnectRequest { return s.sealedBy(s.home1, c) },
			"another CA":            func(c wire.ConnectRequest) wire.ConnectRequest { return s.sealedBy(stranger, c) },
			"a new token":           func(c wire.ConnectRequest) wire.ConnectRequest { c.Token = wire.NewToken(); return c },
			"another port":          func(c wire.ConnectRequest) wire.ConnectRequest { c.Port.Number = 22; return c },
			"another meeting point": func(c wire.ConnectRequest) wire.ConnectRequest { c.Meet = "home1"; return c },
			"a new time":            func(c wire.ConnectRequest) wire.ConnectRequest { c.Time = c.Time.Add(time.Second); return c },
			"an old one": func(c wire.ConnectRequest) wire.ConnectRequest {
				c.Time = c.Time.Add(-6 * time.Minute)
				return s.sealedBy(s.server, c)
			},
			"one from the future": func(c wire.ConnectRequest) wire.ConnectRequest {
				c.Time = c.Time.Add(6 * time.Minute)
				return s.sealedBy(s.server, c)
			},
			"one for another leaf": func(c wire.ConnectRequest) wire.ConnectRequest { c.Leaf = "b"; return s.sealedBy(s.server, c) },
			"an earlier instance":  func(c wire.ConnectRequest) wire.ConnectRequest { c.Port.Instance++; return s.sealedBy(s.server, c) },
		} {
			if got := s.callBacksAfter(spoil(s.connectRequest(s.server, "server"))); got != 0 {
				t.Errorf("%s: got %d connections, want 0", name, got)
			}
		}
		for range 3 { // until the leaf has forgotten the token
			time.Sleep(dial.MaxRequestAge - time.Second)
			if got := s.callBacksAfter(s.connectRequest(s.server, "server"), good); got != 1 {
				t.Errorf("a new request and a replay caused %d connections, want 1", got)
			}
		}
	})
}

func TestLeafCallsBackOnlyRequesterOrHome(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.setFile(pki.FilePolicy, "node:home1 home *", s.a)
		for meet, what := range map[string]string{
			"server": "a member that is no home", "b": "a leaf", "home2": "a home that the policy excludes", "10.0.0.99": "an address",
		} {
			if got := s.callBacksAfter(s.connectRequest(s.b, meet)); got != 0 {
				t.Errorf("a request to meet at %s caused %d connections, want 0", what, got)
			}
		}
		if got := s.callBacksAfter(s.connectRequest(s.b, "home1")); got != 1 {
			t.Errorf("a request to meet at a home caused %d connections, want 1", got)
		}
	})
}

// A member may sign a bystander's address as its own. Its connect requests must then cause only a few connections
// there, with bytes that the member cannot choose.
func TestCallBacksOfOneNameAreLimited(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		mallory := s.join("mallory", takesLeaves(-1))
		time.Sleep(2 * time.Second)
		calls := make([]wire.ConnectRequest, 5*dial.RequestRate.Burst)
		for i := range calls {
			calls[i] = s.connectRequest(mallory, "mallory")
		}
		must(t, mallory.Close())
		received := s.bystander(mallory.Addr(), s.a)
		if got := s.callBacksAfter(calls...); got == 0 || got > dial.RequestRate.Burst+2 {
			t.Errorf("%d requests caused %d connections, want 1 to %d", len(calls), got, dial.RequestRate.Burst+2)
		}
		if got := s.callBacksAfter(s.connectRequest(s.server, "server")); got != 1 {
			t.Error("one name's requests used up the rate limit of another name")
		}
		time.Sleep(time.Minute)
		if len(received()) == 0 {
			t.Error("the bystander received no connection")
		}
		for _, got := range received() {
			if len(got) == 0 || !wire.IsPreamble(got[0]) {
				continue // an attempt to reach the failed member
			}
			if !slices.ContainsFunc(calls, func(c wire.ConnectRequest) bool {
				proof := c.Token.Proof()
				return bytes.Equal(got, append(wire.Preamble(wire.PreambleToken, proof[:]), wire.Accepted))
			}) {
				t.Errorf("the bystander received %x, want only a token proof", got)
			}
		}
	})
}

// A splice request is encrypted, but an attacker can record and replay it without any key.
func TestReplayedSpliceRequestsDoNotUseUpRateLimit(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		recorded := func() []byte {
			return wire.Preamble(wire.PreambleSplice, s.b.transport.Keys().Encrypt(s.connectRequest(s.b, "home1").Append(nil)))
		}
		send := func(to *Node, preamble []byte) error {
			conn, err := s.b.dialer.dialWithPreamble(t.Context(), to.address(), preamble)
			must(t, err)
			defer conn.Close()
			_, err = s.b.dialer.AwaitAccepted(t.Context(), conn)
			return err
		}
		first := recorded()
		must(t, send(s.home1, first))
		for range 2 * dial.RequestRate.Burst {
			if err := send(s.home1, first); err != dial.ErrRefused {
				t.Fatalf("replayed request: got %v, want ErrRefused", err)
			}
		}
		must(t, send(s.home1, recorded()))
		if err := send(s.home2, recorded()); err != dial.ErrRefused {
			t.Errorf("request sent to the wrong home: got %v, want ErrRefused", err)
		}
	})
}

func TestDialBacksAtOtherHostsAreLimited(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		ask := func(from *Node, addr string) error {
			_, err := from.dialer.Check(t.Context(), s.server.address(), func(time.Duration, netip.AddrPort) wire.Check {
				return wire.Check{Addr: netip.MustParseAddrPort(addr), Token: wire.NewToken(), Timeout: time.Millisecond}
			})
			return err
		}
		linkLocal := s.bystander("169.254.7.7:80", s.server)
		must(t, ask(s.b, "169.254.7.7:80"))
		const burst = 16
		answered := 0
		for i := range 4 * burst {
			if ask(s.a, fmt.Sprintf("10.0.1.%d:22", 1+i)) == nil {
				answered++
			}
		}
		if answered == 0 || answered > burst+1 || len(linkLocal()) > 0 {
			t.Errorf("one name caused dials of %d hosts and %d of a link-local host, want 1 to %d and 0", answered, len(linkLocal()), burst+1)
		}
		must(t, ask(s.a, s.a.Addr()))
		must(t, ask(s.b, "10.0.1.1:22"))
	})
}

func TestHomeIsNoOpenRelay(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		msg := wire.UserMsg(wire.MsgGossip, make([]byte, 1100)) // larger than any gossip here
		gone := s.join("gone", takesLeaves(-1))
		time.Sleep(2 * time.Second)
		must(t, gone.Close())
		time.Sleep(100 * time.Millisecond) // lets its control connections close
		bystander, err := process(t, gone.Addr()).ListenPacket(gone.address())
		must(t, err)
		large := make(chan struct{}, 100)
		var reading sync.WaitGroup
		defer reading.Wait()
		defer bystander.Close()
		reading.Go(func() {
			for b := make([]byte, 64<<10); ; {
				n, _, err := bystander.ReadFromUDPAddrPort(b)
				if err != nil {
					return
				}
				if n > len(msg) {
					await.Signal(large)
				}
			}
		})
		passed := func(msg []byte) int {
			before := len(large)
			must(t, s.a.dialer.sendByHome(gone.roster.Self(), msg))
			time.Sleep(10 * time.Millisecond)
			return len(large) - before
		}
		if got := passed(msg); got != 1 {
			t.Errorf("%d user messages were relayed to a member listed as alive, want 1", got)
		}
		if got := passed(append(msg, make([]byte, wire.MaxPacket)...)); got != 0 {
			t.Error("a user message larger than a packet was relayed")
		}
		time.Sleep(time.Minute)
		if got := passed(msg); got != 0 {
			t.Error("a user message was relayed to a failed member's address")
		}
	})
}

// deliverEntry makes n handle an entry as if the named home had sent it.
func (s *guardSite) deliverEntry(home string, n *Node, entry wire.Entry) {
	s.t.Helper()
	n.roster.RLock()
	at := slices.IndexFunc(n.conns.Homes, func(from *homeconn.Home) bool { return from.Name == home })
	from := n.conns.Homes[at]
	n.roster.RUnlock()
	must(s.t, n.conns.Frames.Handle(from, wire.FrameEntry, entry.Append(nil)))
}

// entryAt returns the entry that a home sends to members about its leaf.
func entryAt(home, leaf *Node) wire.Entry {
	r := home.roster.Record(leaf.key)
	return wire.Entry{Key: r.Key, Alive: true, Record: r.Raw, HomeList: r.HomeList.Append(nil)}
}

func TestOnlyItsPresentHomesKeepALeafListed(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		former := entryAt(s.home2, s.a)
		s.setFile(pki.FilePolicy, "node:home1 home *", s.a)
		testwait.For(t, "the leaf lists one home", func() bool {
			m, _ := s.server.Member("a")
			return slices.Equal(m.Homes, []string{"home1"})
		})
		present := entryAt(s.home1, s.a)
		must(t, s.a.Close())
		time.Sleep(10 * time.Second)

		list := wire.HomeList{Number: 1 << 62, Homes: []string{"home2"}}
		var err error
		list.Seal, err = s.home2.identity.Seal(wire.PurposeHomeList, []byte(s.a.key), list.Signed())
		must(t, err)
		forged := present
		forged.HomeList = list.Append(nil)
		for _, entry := range []wire.Entry{former, present, forged, {Key: s.a.key, Alive: true}} {
			s.deliverEntry("home2", s.server, entry)
			s.wantStatus(s.server, "a", Failed)
		}
		s.deliverEntry("home1", s.server, present) // a home that the leaf lists can still revive it
		s.wantStatus(s.server, "a", Alive)
	})
}

func TestHomeCannotAlterLeafRecord(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		r := s.a.roster.Self()
		md := r.Metadata
		md.Tags = map[string]string{"role": "admin"}
		envelope := wirefmt.Record{Addr: r.Addr, Stamp: r.Stamp + 1}
		var err error
		envelope.Metadata, err = md.Append(nil)
		must(t, err)
		homesSeal, err := s.home1.identity.Seal(wire.PurposeRecord, envelope.Signed(nil))
		must(t, err)
		for _, seal := range [][]byte{r.Seal, homesSeal} {
			entry := entryAt(s.home1, s.a)
			entry.Record = append(envelope.Signed(nil), seal...)
			for _, viewer := range []*Node{s.server, s.b} {
				before := viewer.Stats().Rejected.Proof
				s.deliverEntry("home1", viewer, entry)
				if m, _ := viewer.Member("a"); len(m.Tags) > 0 || m.Status != Alive || viewer.Stats().Rejected.Proof == before {
					t.Errorf("%s lists %+v; want an unchanged live member and the forgery counted as rejected", viewer.name, m)
				}
			}
		}
	})
}

func TestSingleHomeCannotMarkNodeFailed(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.deliverEntry("home1", s.a, wire.Entry{Key: s.server.key})
		s.deliverEntry("home1", s.server, wire.Entry{Key: s.a.key})
		s.deliverEntry("home1", s.server, wire.Entry{Key: s.home2.key})

		// From here on, home1 sends the leaf no updates.
		synctest.Wait()
		s.home1.home.Writers = append(s.home1.home.Writers, func(b []byte, c *home.Client) []byte {
			if c.Record.Key == s.a.key {
				return b[:0]
			}
			return b
		})
		s.join("newcomer", takesLeaves(-1))
		time.Sleep(time.Minute)
		s.wantStatus(s.a, "server", Alive)
		s.wantStatus(s.a, "newcomer", Alive)
		s.wantStatus(s.server, "a", Alive)
		s.wantStatus(s.server, "home2", Alive)

		s.deliverEntry("home2", s.a, wire.Entry{Key: s.server.key})
		s.wantStatus(s.a, "server", Failed)
	})
}

func TestLeafOpensOnlySharedPorts(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.serve(s.a, "shared", 7001, true)
		s.serve(s.a, "plain", 7002, false)
		unadvertised := s.bystander(fmt.Sprint(s.a.address().Addr(), ":22"), s.a)
		for _, from := range []*Node{s.server, s.b} {
			s.dial(from, "a", "shared")
			for _, port := range []uint16{7002, 22, 7946} {
				if _, err := s.dialPort(from, "", s.a, port); err == nil || !strings.Contains(err.Error(), "does not share") {
					t.Errorf("%s dialing port %d: got %v, want an error that the port is not shared", from.name, port, err)
				}
			}
		}
		if got := unadvertised(); len(got) > 0 {
			t.Errorf("the unadvertised port got %d connections, want 0", len(got))
		}
	})
}

// hello opens a control connection from one node to a home, and presents record in the hello.
func (s *guardSite) hello(from, home *Node, record []byte) (*control.Conn, error) {
	s.t.Helper()
	conn, _, err := from.dialer.openControl(s.t.Context(), nil, home.address(), func() {})
	must(s.t, err)
	s.t.Cleanup(conn.Close)
	hello := wire.Hello{HeartbeatInterval: 30 * time.Second, Record: record, Level: wire.Level}
	_, err = from.dialer.greet(s.t.Context(), conn, home.address(), wire.FrameHello, hello.Append(nil), wire.FrameWelcome)
	return conn, err
}

func TestLeafCannotTakeOverControlConnectionOfAnother(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		clientOfA := func() *homeconn.Guest {
			s.home1.roster.RLock()
			defer s.home1.roster.RUnlock()
			return s.home1.conns.Leaves[s.a.key]
		}
		before := clientOfA()
		if _, err := s.hello(s.b, s.home1, recordOf(s.a)); err == nil || clientOfA() != before {
			t.Errorf("b presented a's record: got %v, want an error and a's connection kept", err)
		}
	})
}

func TestHomeLimitsControlConnections(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.setFile(pki.FilePolicy, "node:home* home *", s.a, s.b) // keeps a and b away from the new home
		const maxConnsOfName = 4
		small := s.join("small", takesLeaves(maxConnsOfName+1))
		admitted := func(name string, instances int) (count int) {
			n := s.start(name, forcedLeaf)
			for i := range uint64(instances) {
				md := wirefmt.Metadata{Name: name, Instance: 1 + i, Epoch: 1, Leaf: true}
				if _, err := s.hello(n, small, signed(t, n.settings.Security, md, n.address())); err == nil {
					count++
				}
				time.Sleep(time.Second)
			}
			return count
		}
		if got := admitted("mallory", 8); got != maxConnsOfName {
			t.Errorf("one name got %d control connections, want %d", got, maxConnsOfName)
		}
		if got := admitted("other", 3); got != 1 {
			t.Errorf("another name got %d control connections, want 1 (the last free slot)", got)
		}
	})
}

func TestSplicesOfOneNameAreLimited(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.serve(s.a, "shared", 7001, true)
		c := s.join("c", forcedLeaf)
		splice := func(from *Node) error {
			time.Sleep(dial.RequestRate.Every)
			conn, err := s.dialPort(from, "home1", s.a, 7001)
			if err == nil {
				t.Cleanup(func() { _ = conn.Close() })
			}
			return err
		}
		for range dial.MaxRelayedPerName {
			must(t, splice(s.b))
		}
		if err := splice(s.b); !errors.Is(err, underlay.ErrRelayFull) {
			t.Errorf("splice over the limit: got %v, want ErrRelayFull", err)
		}
		must(t, splice(c))
	})
}

func TestLeafRateBoundsAllSplicesOfAName(t *testing.T) {
	const rate, size = 100 << 10, 1 << 20
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		metered := s.join("metered", func(c *Config) { c.LeafRate = rate })
		c := s.start("c", forcedLeaf)
		s.setFile(pki.FilePolicy, "node:metered home *", c)
		_, err := c.Join(t.Context(), metered.Addr())
		must(t, err)
		arrived := make(chan struct{}, 2)
		acceptAll(t, friend.Of(s.a).Router().Share(listenAt(t, fmt.Sprint(s.a.address().Addr(), ":7001"))), func(_ net.Conn, got []byte) {
			if len(got) == size {
				arrived <- struct{}{}
			}
		})
		begun := time.Now()
		var sending sync.WaitGroup
		defer sending.Wait()
		for range cap(arrived) {
			conn, err := s.dialPort(c, "", s.a, 7001)
			must(t, err)
			sending.Go(func() {
				defer conn.Close()
				_, _ = conn.Write(make([]byte, size))
			})
		}
		for range cap(arrived) {
			testwait.Receive(t, "the bytes arrive", arrived)
		}
		if took, least := time.Since(begun), 18*time.Second; took < least {
			t.Errorf("two connections have carried %d bytes each in %v, want at least %v", size, took, least)
		}
	})
}

// Revoking a leaf on its homes disconnects it from other leaves. Revoking it on a member disconnects it from that
// member.
func TestRevocationClosesLeafConnections(t *testing.T) {
	withGuardSite(t, func(t *testing.T, s *guardSite) {
		s.serve(s.a, "shared", 7001, true)
		s.serve(s.b, "shared", 7001, true)
		c := s.join("c", forcedLeaf)
		from, to, unrelated := s.dial(s.a, "b", "shared"), s.dial(s.b, "a", "shared"), s.dial(c, "b", "shared")

		s.setFile(pki.FileRevoked, "node:a", s.server)
		s.wantStatus(s.server, "a", Failed)
		s.deliverEntry("home1", s.server, entryAt(s.home1, s.a))
		s.wantStatus(s.server, "a", Failed)

		s.setFile(pki.FileRevoked, "node:a", s.home1, s.home2)
		if !closesSoon(from) || !closesSoon(to) || closesSoon(unrelated) {
			t.Errorf("got closed: outbound %v, inbound %v, unrelated %v; want true, true, false", closesSoon(from), closesSoon(to), closesSoon(unrelated))
		}
		time.Sleep(time.Minute)
		s.wantHomes(s.a)
		s.wantStatus(s.b, "a", Failed)
		if _, err := s.dialPort(s.a, "home1", s.b, 7001); !strings.Contains(fmt.Sprint(err), dial.ErrRefused.Error()) {
			t.Errorf("new splice: got %v, want ErrRefused", err)
		}
	})
}

func TestPolicyRestrictsHomes(t *testing.T) {
	testwait.Heavy(t)
	const onlyHome1 = "node:home1 home *"
	t.Run("at the leaf", func(t *testing.T) {
		withGuardSite(t, func(t *testing.T, s *guardSite) {
			s.setFile(pki.FilePolicy, onlyHome1, s.a)
			time.Sleep(time.Minute)
			s.wantHomes(s.a, "home1")
			if _, err := s.a.dialer.DialHome(t.Context(), nil, s.home2.address(), func() {}); err == nil || !strings.Contains(err.Error(), "policy") {
				t.Errorf("connecting to home2: got %v, want a policy error", err)
			}
		})
	})
	t.Run("at the home", func(t *testing.T) {
		withGuardSite(t, func(t *testing.T, s *guardSite) {
			s.serve(s.a, "shared", 7001, true)
			conn, err := s.dialPort(s.b, "home2", s.a, 7001)
			must(t, err)
			defer conn.Close()
			s.setFile(pki.FilePolicy, onlyHome1, s.home2)
			if !closesSoon(conn) {
				t.Error("home2 still relays the connection")
			}
			time.Sleep(time.Minute)
			s.wantHomes(s.a, "home1")
		})
	})
	t.Run("at a member", func(t *testing.T) {
		withGuardSite(t, func(t *testing.T, s *guardSite) {
			s.setFile(pki.FilePolicy, "node:nobody home *", s.server)
			time.Sleep(time.Minute)
			s.wantStatus(s.server, "a", Failed)
			s.setFile(pki.FilePolicy, onlyHome1, s.server)
			time.Sleep(time.Minute)
			s.wantStatus(s.server, "a", Alive)
		})
	})
}

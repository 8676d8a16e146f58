package dial

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

const (
	gossipPort = 7946
	echoPort   = 9000 // the only port that the test nodes share
)

// A testCluster is a set of Dialers with real transports on a simulated network. They share one member list.
type testCluster struct {
	*testing.T
	network *simnet.Network
	ca      *pki.Authority
	addrs   byte
	nodes   sync.Map // of *testNode, by name
}

// A testNode implements Cluster for one Dialer.
type testNode struct {
	cluster *testCluster
	dialer  *Dialer
	record  *roster.Record
	host    *simnet.Host

	forbidsRelaying atomic.Bool // makes CheckRelay fail
	policyChanged   chan struct{}
}

func withCluster(t *testing.T, test func(*testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		ca, err := pki.NewAuthority("test", pki.AuthorityConfig{})
		c := &testCluster{T: t, network: simnet.New(1), ca: ca}
		c.check(err)
		c.network.Add(simnet.Fault{Latency: time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
		test(c)
	})
}

// sleep advances the simulated time, and waits for everything that is then due.
func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (c *testCluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *testCluster) publicAddr() netip.Addr {
	c.addrs++
	return netip.AddrFrom4([4]byte{203, 0, 113, c.addrs})
}

func (c *testCluster) member(name string) *testNode { return c.public(wirefmt.Metadata{Name: name}) }

func (c *testCluster) home() *testNode { return c.public(wirefmt.Metadata{Name: "home", Home: true}) }

// public starts a node with a public address.
func (c *testCluster) public(md wirefmt.Metadata) *testNode {
	addr := c.publicAddr()
	return c.start(md, c.network.AddHost(netip.PrefixFrom(addr, 32)), addr)
}

func (c *testCluster) site(nat simnet.NAT) *simnet.Site {
	return c.network.AddSite(c.publicAddr(), nat)
}

// leaf starts a leaf behind a NAT router.
func (c *testCluster) leaf(name string, site *simnet.Site) *testNode {
	c.addrs++
	addr := netip.AddrFrom4([4]byte{192, 168, 0, c.addrs})
	return c.start(wirefmt.Metadata{Name: name, Leaf: true}, site.AddHost(netip.PrefixFrom(addr, 24)), addr)
}

func (c *testCluster) start(md wirefmt.Metadata, host *simnet.Host, advertise netip.Addr) *testNode {
	dir := c.TempDir()
	_, err := c.ca.Issue(dir, md.Name, pki.Leaf{})
	c.check(err)
	id, err := identity.Load(dir)
	c.check(err)
	key, err := mlnet.NewKey([]byte("a test gossip key of 32 bytes..."))
	c.check(err)

	md.Instance = wire.NewInstance()
	log := slog.New(slog.DiscardHandler)
	n := &testNode{cluster: c, host: host, policyChanged: make(chan struct{})}
	n.record = roster.New(netip.AddrPortFrom(advertise, gossipPort), nil, md, nil)
	n.dialer = New(Config{Cluster: n, Log: ratelog.New(log), LeafDirect: true})
	transport, err := mlnet.Listen(netip.AddrPortFrom(netip.IPv6Unspecified(), gossipPort), mlnet.Config{
		Name: n.record.Key, Label: "test", Advertise: n.record.Addr, Network: host.Start(), Log: log,
		Identity: id, Keys: func() mlnet.Ring { return mlnet.Ring{key} },
		StreamTimeout: 10 * time.Second,
		ProbeGrace:    func() time.Duration { return 0 },
		OnReject:      func(net.Addr, error) {},
		OnPreamble:    n.dialer.HandlePreamble,
	})
	c.check(err)
	c.Cleanup(func() { transport.Shutdown() })
	n.dialer.Transport = transport
	transport.Leaf.Store(md.Leaf)
	transport.Start()
	transport.Go(func() { acknowledgePings(transport) })
	c.nodes.Store(md.Name, n)
	return n
}

// acknowledgePings stands in for memberlist.
func acknowledgePings(transport *mlnet.Transport) {
	for {
		select {
		case stream := <-transport.StreamCh():
			stream.Write([]byte{wire.KindAck})
		case <-transport.Context().Done():
			return
		}
	}
}

func (c *testCluster) partition(a, b *testNode) (repair func()) {
	return c.network.Add(simnet.Fault{Cut: true, HitsHosts: func(from, to *simnet.Host) bool {
		return from == a.host && to == b.host || from == b.host && to == a.host
	}})
}

func (n *testNode) dial(to *testNode, port uint16, options underlay.DialOptions) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(n.cluster.Context(), 20*time.Second)
	defer cancel()
	return n.dialer.Dial(ctx, Request{To: to.record, Port: port, DialOptions: options})
}

// wantPath dials a node, and checks that the right node responds over the expected route. It returns the duration of
// the dial.
func (n *testNode) wantPath(to *testNode, kind underlay.RouteKind, via string) time.Duration {
	c, start := n.cluster, time.Now()
	c.Helper()
	conn, err := n.dial(to, echoPort, underlay.DialOptions{})
	c.check(err)
	defer conn.Close()
	took := time.Since(start)

	c.check(conn.SetDeadline(time.Now().Add(time.Minute)))
	fmt.Fprintln(conn, " echo")
	if got, err := bufio.NewReader(conn).ReadString('\n'); got != to.record.Name+" echo\n" {
		c.Fatalf("the response from %s is %q, %v", to.record.Name, got, err)
	}
	if path := n.dialer.Route(to.record.Name); path.Kind != kind || path.Via != via {
		c.Fatalf("the path is %+v, want %s via %q", path, kind, via)
	}
	return took
}

// wantFailure checks the text of the error, because the cause that a relay reports is not wrapped.
func (n *testNode) wantFailure(to *testNode, options underlay.DialOptions, want error) {
	n.cluster.Helper()
	if _, err := n.dial(to, echoPort, options); err == nil || !strings.Contains(err.Error(), want.Error()) {
		n.cluster.Fatalf("dial %s: got %v, want %v", to.record.Name, err, want)
	}
}

// Port serves echoPort with the node's name, followed by an echo.
func (n *testNode) Port(number uint16) func(context.Context, net.Conn) {
	if number != echoPort {
		return nil
	}
	return func(ctx context.Context, conn net.Conn) {
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		io.WriteString(conn, n.record.Name)
		io.Copy(conn, conn)
	}
}

func (n *testNode) Self() *roster.Record              { return n.record }
func (n *testNode) Now(string) time.Time              { return time.Now() }
func (n *testNode) AgeOf(t time.Time) time.Duration   { return time.Since(t).Abs() }
func (n *testNode) MayBeHome(*roster.Record) bool     { return true }
func (n *testNode) CloseConns(func(conns.Route) bool) {}

func (n *testNode) Gossipers() (records []*roster.Record) {
	for _, node := range n.cluster.nodes.Range {
		records = append(records, node.(*testNode).record)
	}
	return records
}

func (n *testNode) Record(key string) *roster.Record {
	for _, r := range n.Gossipers() {
		if r.Key == key {
			return r
		}
	}
	return nil
}

func (n *testNode) Current(name string) *roster.Record {
	if node, ok := n.cluster.nodes.Load(name); ok {
		return node.(*testNode).record
	}
	return nil
}

func (n *testNode) Homes(*roster.Record) (homes []Home) {
	for _, r := range n.Gossipers() {
		if r.Home && r != n.record {
			homes = append(homes, Home{Name: r.Name})
		}
	}
	return homes
}

// SendToLeaf delivers the message twice, as two homes would.
func (n *testNode) SendToLeaf(leaf *roster.Record, msg []byte) bool {
	node, ok := n.cluster.nodes.Load(leaf.Name)
	if !ok {
		return false
	}
	for range 2 {
		node.(*testNode).dialer.HandleConnectRequest(bytes.TrimPrefix(msg, wire.UserMsg(wire.MsgConnect)))
	}
	return true
}

func (n *testNode) VerifySeal(_ string, seal []byte, _ string, _ ...[]byte) error {
	if len(seal) == 0 || string(seal) == "invalid" {
		return errors.New("the signature is invalid")
	}
	return nil
}

func (n *testNode) CheckRelay(wire.ConnectRequest, *roster.Record) error {
	if n.forbidsRelaying.Load() {
		return errors.New("the policy forbids it")
	}
	return nil
}

func (n *testNode) Guard(end func(), check func() error) (release func()) {
	released := make(chan struct{})
	go func() {
		select {
		case <-n.policyChanged:
			if check() != nil {
				end()
			}
		case <-released:
		}
	}()
	return func() { close(released) }
}

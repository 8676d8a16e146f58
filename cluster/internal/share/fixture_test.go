package share

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// A wordSet is a State that holds a grow-only set of words. It rejects the word "invalid".
type wordSet struct {
	words   sync.Map
	blocked await.Mutex // while a test holds it, Merge waits
}

var errInvalidWord = errors.New("invalid word")

func (s *wordSet) Merge(b []byte) error {
	s.blocked.Lock()
	defer s.blocked.Unlock()
	for word := range strings.FieldsSeq(string(b)) {
		if word == "invalid" {
			return errInvalidWord
		}
		s.words.Store(word, true)
	}
	return nil
}

func (s *wordSet) Snapshot() []byte {
	var words []string
	for word := range s.words.Range {
		words = append(words, word.(string))
	}
	slices.Sort(words)
	return []byte(strings.Join(words, " "))
}

// A testCluster is a set of Sharers on a simulated network. They share one member list.
type testCluster struct {
	*testing.T
	network   *simnet.Network
	instances uint64
	nodes     sync.Map // of *testNode, by instance
	changed   await.Notifier
	noPackets atomic.Bool // drops all packets, so that no repair hides a lost change
}

// A testNode implements Cluster for one Sharer.
type testNode struct {
	cluster *testCluster
	id      wire.Instance
	host    *simnet.Process
	sharer  *Sharer
	shared  *Shared
	state   wordSet

	leaf, joining atomic.Bool
	isolated      atomic.Bool // dials and packets fail in both directions
	reader        atomic.Bool // the policy does not let it write
	denied        atomic.Bool // like reader, but only on connections; the member list still shows a writer
	revoked       atomic.Bool
}

func withCluster(t *testing.T, test func(*testCluster)) {
	synctest.Test(t, func(t *testing.T) { test(&testCluster{T: t, network: simnet.New(1)}) })
}

// sleep advances the simulated time, and waits for everything that is then due.
func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (c *testCluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.Context(), d)
	c.Cleanup(cancel)
	return ctx
}

func (c *testCluster) wantErr(what string, got, want error) {
	c.Helper()
	if !errors.Is(got, want) {
		c.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (c *testCluster) wantState(want string, nodes ...*testNode) {
	c.Helper()
	for _, n := range nodes {
		if got := string(n.state.Snapshot()); got != want {
			c.Fatalf("%s has %.60q (%d bytes), want %.60q (%d bytes)", n.id.Name, got, len(got), want, len(want))
		}
	}
}

// set changes a node property that appears in the member list, and notifies the Sharers.
func (c *testCluster) set(property *atomic.Bool, value bool) {
	property.Store(value)
	c.changed.Notify()
}

// newNode returns a node that is not listed yet. Nodes are on the ring in the order of their creation.
func (c *testCluster) newNode() *testNode {
	c.instances++
	n := &testNode{cluster: c, id: wire.Instance{Name: fmt.Sprint("node", c.instances), ID: c.instances}}
	n.host = c.network.Start(netip.AddrFrom4([4]byte{192, 0, 2, byte(c.instances)}))
	n.sharer = New(n, n.id, time.Second, ratelog.New(slog.New(slog.DiscardHandler)))
	c.Cleanup(n.sharer.Close)
	return n
}

// share makes the node share a state that initially has the given words, and lists the node.
func (n *testNode) share(words string, traits Traits) *testNode {
	c := n.cluster
	c.wantErr("merge", n.state.Merge([]byte(words)), nil)
	var err error
	n.shared, err = n.sharer.Add("words", &n.state, traits)
	c.wantErr("add", err, nil)
	c.nodes.Store(n.id.ID, n)
	c.changed.Notify()
	return n
}

// start returns nodes whose empty states are synchronized.
func (c *testCluster) start(count int) (nodes []*testNode) {
	for range count {
		nodes = append(nodes, c.newNode().share("", Traits{}))
		sleep(time.Second)
	}
	return nodes
}

func (c *testCluster) startPair() (a, b *testNode) {
	nodes := c.start(2)
	return nodes[0], nodes[1]
}

func (n *testNode) send(words string) {
	n.cluster.Helper()
	n.cluster.wantErr("send", n.shared.Send([]byte(words)), nil)
}

// sendUnseen makes a change that reaches no peer. The node must have no open link.
func (n *testNode) sendUnseen(words string) {
	n.isolated.Store(true)
	n.send(words)
	sleep(2 * time.Second)
	n.isolated.Store(false)
}

func (n *testNode) Self(string) Peer {
	return Peer{Name: n.id.Name, Instance: n.id.ID, Leaf: n.leaf.Load(), Writes: !n.reader.Load()}
}

func (n *testNode) Changed() <-chan struct{}                    { return n.cluster.changed.Next() }
func (n *testNode) NoteNotShared(string, Peer)                  {}
func (n *testNode) HasLeft(Peer) bool                           { return false }
func (n *testNode) IsJoining(string) bool                       { return n.joining.Load() }
func (n *testNode) IdleDelay(least time.Duration) time.Duration { return least }
func (n *testNode) Explain(err error) error                     { return err }

func (n *testNode) Peers(state string) (peers []Peer) {
	for _, other := range n.cluster.nodes.Range {
		if other != n {
			peers = append(peers, other.(*testNode).Self(state))
		}
	}
	return peers
}

func (n *testNode) Find(state string, who wire.Instance) (Peer, bool) {
	if other, ok := n.cluster.nodes.Load(who.ID); ok {
		return other.(*testNode).Self(state), true
	}
	return Peer{}, false
}

// reach returns the node of an instance, or nil if it is unreachable.
func (n *testNode) reach(instance uint64) *testNode {
	other, ok := n.cluster.nodes.Load(instance)
	if !ok || n.isolated.Load() || other.(*testNode).isolated.Load() {
		return nil
	}
	return other.(*testNode)
}

func (n *testNode) SendPacket(to wire.Instance, msg []byte) {
	if other := n.reach(to.ID); other != nil && !n.cluster.noPackets.Load() {
		if err := other.sharer.HandleDigests(bytes.TrimPrefix(msg, wire.UserMsg(wire.MsgDigests))); err != nil {
			n.cluster.Errorf("%s sent a malformed packet: %v", n.id.Name, err)
		}
	}
}

var errUnreachable = errors.New("the peer is unreachable")

func (n *testNode) Dial(ctx context.Context, to Peer) (Conn, error) {
	other := n.reach(to.Instance)
	if other == nil {
		return Conn{}, errUnreachable
	}
	listener, err := other.host.Listen(other.host.Addr().String() + ":0")
	if err != nil {
		return Conn{}, err
	}
	defer listener.Close()
	near, err := n.host.DialContext(ctx, listener.Addr().String())
	if err != nil {
		return Conn{}, err
	}
	far, err := listener.Accept()
	if err != nil {
		return Conn{}, err
	}
	go func() {
		defer far.Close()
		other.sharer.Serve(connWith(n, far))
	}()
	return connWith(other, near), nil
}

var errRevoked = errors.New("the peer is revoked")

func connWith(peer *testNode, conn net.Conn) Conn {
	return Conn{
		Control: control.New(conn, func() { conn.Close() }, HeartbeatInterval, 0),
		Peer:    peer.id.Name,
		Writes: func(string) (bool, error) {
			if peer.revoked.Load() {
				return false, errRevoked
			}
			return !peer.reader.Load() && !peer.denied.Load(), nil
		},
	}
}

// throttle limits the bandwidth towards a node, in bits per second.
func (c *testCluster) throttle(n *testNode, rate int64) (lift func()) {
	addr := n.host.Addr()
	return c.network.Add(simnet.Fault{Rate: rate, Hits: func(_, to netip.Addr) bool { return to == addr }})
}

// longWord returns a word of the given size. The words sort by their number.
func longWord(number, size int) string {
	return fmt.Sprintf("%04d", number) + strings.Repeat("x", size-4)
}

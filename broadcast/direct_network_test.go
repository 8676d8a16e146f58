package broadcast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A directNetwork extends a network with the transports of direct broadcasts. It needs simulated time.
type directNetwork struct {
	*network

	mu      sync.Mutex // also guards the mutable fields of the nodes
	members []*directNode
	peers   map[string]*wiring.DirectPeers // by the name of the node that sees them
	sent    []transmission
}

type transport string

const (
	byDatagram transport = "datagram"
	byCall     transport = "call"
	byStream   transport = "stream"
)

// transmission is one attempt to send a batch.
type transmission struct {
	by    transport
	to    string
	at    time.Time
	batch []byte
}

// A link describes how a node is reached. The zero value is instant and loses nothing.
type link struct {
	delay          time.Duration // until a batch arrives; acknowledgments take no time
	knownRoundTrip time.Duration // as the cluster reports it
	bytesPerSecond int           // of calls and streams; 0 is unlimited

	blocksDatagrams bool // SendPacket fails
	losesDatagrams  bool
	losesAcks       bool // of datagrams that were sent to this node
	rejectsCalls    bool
	isSilent        bool // nothing arrives, and calls and streams time out after a second
}

// directNode is a Gossip and a Sender with which a Broadcaster sends directly.
type directNode struct {
	*fakeNode
	friend.Field[directGossip]
	cluster  *directNetwork
	maxBatch int // fixed before start

	directState
	consumer    wiring.DirectConsumer
	acceptBatch func(context.Context, string, []byte) ([]byte, error)
}

// directState is what a test may change in a directNode, or read from it.
type directState struct {
	link         link
	isFailed     bool // in the member lists of the others
	isRemoved    bool // from those lists
	gossipBudget int  // the number of payloads that GossipAgain still accepts
	admitErr     error

	gossipedAgain [][]byte
	toLeaves      int
	dropped       int
	refusedAtRate float64
}

var errLinkBusy = errors.New("the links are busy")

func newDirectNetwork(t testingT) *directNetwork {
	return &directNetwork{network: newNetwork(t)}
}

func startDirect(t testingT, count int) (*directNetwork, []*directNode) {
	n := newDirectNetwork(t)
	for i := range count {
		n.wrap(n.member(fmt.Sprint("node", i))).start()
	}
	return n, n.members
}

// wrap adds a member to the member lists.
func (n *directNetwork) wrap(f *fakeNode) *directNode {
	d := &directNode{fakeNode: f, cluster: n, maxBatch: maxBatch}
	*friend.Own(&d.Field) = directGossip{d}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.members, n.peers = append(n.members, d), nil
	return d
}

func (d *directNode) start() *directNode {
	var err error
	if d.all, err = Open(d, d, d.got, Config{Logger: slog.New(slog.DiscardHandler)}); err != nil {
		d.net.t.Fatal(err)
	}
	return d
}

func (d *directNode) change(apply func(*directState)) {
	d.cluster.mu.Lock()
	defer d.cluster.mu.Unlock()
	apply(&d.directState)
	d.cluster.peers = nil
}

func (d *directNode) setLink(l link) { d.change(func(s *directState) { s.link = l }) }
func (d *directNode) setFailed(isFailed bool) {
	d.change(func(s *directState) { s.isFailed = isFailed })
}

func (d *directNode) snapshot() directState {
	d.cluster.mu.Lock()
	defer d.cluster.mu.Unlock()
	return d.directState
}

func (d *directNode) outgoingLog() outgoingLog {
	o := d.all.outgoing
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.log
}

// send broadcasts count messages of the given size. After each, it waits for all work that takes no simulated time.
func (d *directNode) send(count, size int) {
	d.net.t.Helper()
	for range count {
		if err := d.all.BestEffort("t", sharedBytes[:size]); err != nil {
			d.net.t.Fatal(err)
		}
		synctest.Wait()
	}
}

func (d *directNode) handled() int {
	synctest.Wait()
	return int(d.all.Stats().Handled)
}

// takeSent returns the transmissions to a node since the last call, and discards those to other nodes.
func (n *directNetwork) takeSent(to *directNode) []transmission {
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	sent := n.sent
	n.sent = nil
	return slices.DeleteFunc(sent, func(s transmission) bool { return s.to != to.name })
}

func (n *directNetwork) find(name string) (*directNode, link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := n.members[slices.IndexFunc(n.members, func(d *directNode) bool { return d.name == name })]
	return d, d.link
}

// transmit records a batch, and returns its receiver and the link to it.
func (d *directNode) transmit(by transport, name string, batch []byte) (*directNode, link) {
	to, l := d.cluster.find(name)
	l.isSilent = l.isSilent || d.isDown() || to.isDown()
	d.cluster.mu.Lock()
	defer d.cluster.mu.Unlock()
	d.cluster.sent = append(d.cluster.sent, transmission{by, name, time.Now(), batch})
	return to, l
}

// carry sleeps for as long as a call or a stream of that size takes.
func (l link) carry(ctx context.Context, size int) error {
	took, err := l.delay, error(nil)
	switch {
	case l.isSilent:
		took, err = time.Second, context.DeadlineExceeded
	case l.bytesPerSecond > 0:
		took += time.Duration(size) * time.Second / time.Duration(l.bytesPerSecond)
	}
	if took > 0 && !await.Sleep(ctx, took) {
		return ctx.Err()
	}
	return err
}

func (d *directNode) receiveDirect(payload []byte) {
	d.cluster.mu.Lock()
	receive := d.consumer.Receive
	d.cluster.mu.Unlock()
	receive(payload)
}

func (d *directNode) MaxReserved() int { return d.maxBatch + wiring.LargeHeaderSpace }

func (d *directNode) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	if topic != protocol.TopicBroadcastBatch {
		return d.fakeNode.Reserve(topic, fn)
	}
	d.cluster.mu.Lock()
	defer d.cluster.mu.Unlock()
	d.acceptBatch = fn
	return nil
}

func (d *directNode) RequestReserved(ctx context.Context, node, _ string, batch []byte) ([]byte, error) {
	to, l := d.transmit(byCall, node, batch)
	if err := l.carry(ctx, len(batch)); err != nil {
		return nil, err
	}
	d.cluster.mu.Lock()
	accept := to.acceptBatch
	d.cluster.mu.Unlock()
	if accept == nil || l.rejectsCalls {
		return nil, errNoListener
	}
	return accept(d.asCallerOf(ctx, to.fakeNode), d.name, batch)
}

func (d *directNode) SendReliable(ctx context.Context, node string, batch []byte) error {
	to, l := d.transmit(byStream, node, batch)
	if err := l.carry(ctx, len(batch)); err != nil {
		return err
	}
	to.receiveDirect(batch)
	return nil
}

type directGossip struct{ node *directNode }

var _ wiring.DirectGossip = directGossip{}

func (g directGossip) locked(access func(*directNode)) {
	g.node.cluster.mu.Lock()
	defer g.node.cluster.mu.Unlock()
	access(g.node)
}

func (g directGossip) DirectPeers() *wiring.DirectPeers {
	n := g.node.cluster
	n.mu.Lock()
	defer n.mu.Unlock()
	if peers := n.peers[g.node.name]; peers != nil {
		return peers
	}
	peers := &wiring.DirectPeers{ByInstance: make(map[uint64]wiring.DirectPeer)}
	for _, d := range n.members {
		if d != g.node && !d.isRemoved {
			peers.ByInstance[d.instance] = wiring.DirectPeer{Name: d.name, IsAlive: !d.isFailed, HasMailbox: d.mailbox}
		}
	}
	if n.peers == nil {
		n.peers = make(map[string]*wiring.DirectPeers)
	}
	n.peers[g.node.name] = peers
	return peers
}

func (g directGossip) SendPacket(peer wiring.DirectPeer, payload []byte) error {
	to, l := g.node.cluster.find(peer.Name)
	if _, isAck := parseAck(payload); isAck {
		if !g.node.snapshot().link.losesAcks {
			to.receiveDirect(payload)
		}
		return nil
	}
	if l.blocksDatagrams {
		return errors.New("datagrams do not arrive")
	}
	if _, l = g.node.transmit(byDatagram, peer.Name, payload); !l.isSilent && !l.losesDatagrams {
		time.AfterFunc(l.delay, func() { to.receiveDirect(payload) })
	}
	return nil
}

func (g directGossip) GossipAgain(payload []byte) (ok bool) {
	g.locked(func(d *directNode) {
		if ok = d.gossipBudget > 0; ok {
			d.gossipBudget--
			d.gossipedAgain = append(d.gossipedAgain, payload)
		}
	})
	return ok && g.node.Gossip(payload, true) == nil
}

func (g directGossip) RefuseDirect(_ int, rate float64) error {
	g.locked(func(d *directNode) { d.refusedAtRate = rate })
	return errLinkBusy
}

func (g directGossip) RoundTrip(peer wiring.DirectPeer) time.Duration {
	_, l := g.node.cluster.find(peer.Name)
	return l.knownRoundTrip
}

func (g directGossip) SetDirectConsumer(c wiring.DirectConsumer) {
	g.locked(func(d *directNode) { d.consumer = c })
}

func (g directGossip) AdmitDirect(int) error  { return g.node.snapshot().admitErr }
func (g directGossip) MaxPacket() int         { return 1400 }
func (g directGossip) CountDropped(count int) { g.locked(func(d *directNode) { d.dropped += count }) }
func (g directGossip) ForwardToLeaves([]byte) { g.locked(func(d *directNode) { d.toLeaves++ }) }

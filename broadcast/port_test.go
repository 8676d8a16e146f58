package broadcast

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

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

// A link describes how the gossip port of a node is reached. The zero value is instant and loses nothing.
type link struct {
	delay          time.Duration // until a batch arrives; acknowledgments take no time
	knownRoundTrip time.Duration // as the cluster reports it
	bytesPerSecond int           // of calls and streams; 0 is unlimited

	blocksDatagrams bool // SendPacket fails
	losesDatagrams  bool
	losesAcks       bool // of datagrams that were sent to this node
	isSilent        bool // nothing arrives, and calls and streams time out after a second
}

// portState is what a test may change in the gossip port of a fakeNode, or read from it. network.mu guards it.
type portState struct {
	link       link
	isFailed   bool // in the member lists of the others
	isRemoved  bool // from those lists
	isOutdated bool
	isLeaf     bool
	admitErr   error

	consumer      *wiring.GossipConsumer
	admitted      uint64
	toLeaves      int
	dropped       int
	refusedAtRate float64
}

var errLinkBusy = errors.New("the links are busy")

func startNodes(t testingT, count int) (n *network, nodes []*fakeNode) {
	n = newNetwork(t)
	for i := range count {
		nodes = append(nodes, n.member(fmt.Sprint("node", i)).start())
	}
	return n, nodes
}

func (f *fakeNode) start() *fakeNode {
	f.open(f.got, Config{})
	return f
}

// change also makes all nodes list the members again.
func (f *fakeNode) change(apply func(*portState)) {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	apply(&f.portState)
	clear(f.net.peers)
}

func (f *fakeNode) setLink(l link)          { f.change(func(s *portState) { s.link = l }) }
func (f *fakeNode) setFailed(isFailed bool) { f.change(func(s *portState) { s.isFailed = isFailed }) }

func (f *fakeNode) snapshot() portState {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	return f.portState
}

func (f *fakeNode) outgoingLog() messageLog {
	o := f.all.outgoing
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.log
}

// send broadcasts count messages of the given size. After each, it waits for all work that takes no simulated time.
func (f *fakeNode) send(count, size int) {
	f.net.t.Helper()
	for range count {
		if err := f.all.BestEffort("t", sharedBytes[:size]); err != nil {
			f.net.t.Fatal(err)
		}
		synctest.Wait()
	}
}

func (f *fakeNode) handled() int {
	synctest.Wait()
	return int(f.all.Stats().Handled)
}

// post passes a payload to the node's consumer, as if a home had sent it.
func (f *fakeNode) post(payload []byte) {
	if c := f.snapshot().consumer; c != nil {
		c.Receive(bytes.Clone(payload), false)
	}
}

// offerTo makes another node compare digests with f.
func (f *fakeNode) offerTo(to *fakeNode) {
	ours, theirs := f.snapshot().consumer, to.snapshot().consumer
	if _, ok := f.reach(to.name); ok && ours != nil && theirs != nil {
		theirs.Compare(f.instance, ours.Digest())
	}
}

// takeSent returns the transmissions to a node since the last call, and discards those to other nodes.
func (n *network) takeSent(to *fakeNode) []transmission {
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	sent := n.sent
	n.sent = nil
	return slices.DeleteFunc(sent, func(s transmission) bool { return s.to != to.name })
}

func (n *network) find(name string) (*fakeNode, link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := n.nodes[name]
	if f == nil {
		return nil, link{}
	}
	return f, f.link
}

// transmit records a payload if it is a batch, and returns its receiver and the link to it.
func (f *fakeNode) transmit(by transport, name string, payload []byte) (*fakeNode, link) {
	to, l := f.net.find(name)
	_, isReachable := f.reach(name)
	l.isSilent = l.isSilent || !isReachable
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	if payload[0] == batchMagic {
		f.net.sent = append(f.net.sent, transmission{by, name, time.Now(), payload})
	}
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

func (f *fakeNode) GossipPort() wiring.GossipPort { return fakePort{f} }

func (f *fakeNode) IsOutdated(node string) bool {
	other, _ := f.net.find(node)
	return other != nil && other.snapshot().isOutdated
}

type fakePort struct{ node *fakeNode }

func (p fakePort) locked(access func(*portState)) {
	p.node.net.mu.Lock()
	defer p.node.net.mu.Unlock()
	access(&p.node.portState)
}

func (p fakePort) Attach(c wiring.GossipConsumer) (detach func(), err error) {
	if p.node.snapshot().consumer != nil {
		return nil, errors.New("gossip is attached already")
	}
	p.locked(func(s *portState) { s.consumer = &c })
	return func() { p.locked(func(s *portState) { s.consumer = nil }) }, nil
}

func (p fakePort) Peers() *wiring.GossipPeers {
	n := p.node.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if peers := n.peers[p.node]; peers != nil {
		return peers
	}
	peers := &wiring.GossipPeers{ByInstance: make(map[uint64]wiring.GossipPeer), IsCarrier: !p.node.isLeaf}
	for _, f := range n.nodes {
		if f != p.node && !f.isRemoved && !f.isLeaf {
			peers.ByInstance[f.instance] = wiring.GossipPeer{Name: f.name, Instance: f.instance, IsAlive: !f.isFailed, IsOutdated: f.isOutdated}
		}
	}
	n.peers[p.node] = peers
	return peers
}

func (p fakePort) SendPacket(peer wiring.GossipPeer, payload []byte) error {
	to, l := p.node.net.find(peer.Name)
	if _, isAck := parseAck(payload); isAck {
		if !p.node.snapshot().link.losesAcks {
			to.post(payload)
		}
		return nil
	}
	if l.blocksDatagrams {
		return errors.New("datagrams do not arrive")
	}
	if _, l = p.node.transmit(byDatagram, peer.Name, payload); !l.isSilent && !l.losesDatagrams {
		time.AfterFunc(l.delay, func() { to.post(payload) })
	}
	return nil
}

func (p fakePort) Call(ctx context.Context, node string, request []byte) ([]byte, error) {
	to, l := p.node.transmit(byCall, node, request)
	if err := l.carry(ctx, len(request)); err != nil {
		return nil, &wiring.GossipCallError{Node: node, Outcome: wiring.Unknown, Err: err}
	}
	c := to.snapshot().consumer
	if c == nil {
		return nil, &wiring.GossipCallError{Node: node, Outcome: wiring.NotDelivered, Err: wiring.ErrNoConsumer}
	}
	return c.Answer(p.node.asCallerOf(ctx, to), p.node.name, bytes.Clone(request))
}

func (p fakePort) Write(ctx context.Context, node string, payload []byte) error {
	to, l := p.node.transmit(byStream, node, payload)
	if err := l.carry(ctx, len(payload)); err != nil {
		return &wiring.GossipCallError{Node: node, Outcome: wiring.Unknown, Err: err}
	}
	to.post(payload)
	return nil
}

func (p fakePort) Offer(from, to wiring.GossipPeer) {
	source := p.node
	if from.Name != "" {
		source, _ = p.node.net.find(from.Name)
	}
	target, _ := p.node.net.find(to.Name)
	source.offerTo(target)
}

func (p fakePort) Admit(int) (err error) {
	p.locked(func(s *portState) {
		err = s.admitErr
		if err == nil {
			s.admitted++
		}
	})
	return err
}

func (p fakePort) Refuse(_ int, rate float64) error {
	p.locked(func(s *portState) { s.refusedAtRate = rate })
	return errLinkBusy
}

func (p fakePort) RoundTrip(peer wiring.GossipPeer) time.Duration {
	_, l := p.node.net.find(peer.Name)
	return l.knownRoundTrip
}

func (p fakePort) ForwardToLeaves(payloads ...[]byte) {
	p.locked(func(s *portState) { s.toLeaves += len(payloads) })
}

func (p fakePort) CountDropped(count int)        { p.locked(func(s *portState) { s.dropped += count }) }
func (p fakePort) Admitted() uint64              { return p.node.snapshot().admitted }
func (p fakePort) PaceCarried(int) time.Duration { return 0 }
func (p fakePort) MaxPacket() int                { return 1400 }
func (p fakePort) OfferToLeaves()                {}

package cluster

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// rounds sends gossip much as memberlist would: in each interval a packet to each of a few random members. memberlist's own
// ticker for that is turned off, since it runs five times a second also without news or members.
//
// memberlist does not tell when it queues news, so each cause calls wake:
//
//	an alive message, also this node's own   NotifyAlive
//	a verdict, or this node's leaving        NotifyLeave
//	a peer's suspicion, or its refutation    the packet or the state exchange that brings it
//	this node's suspicion                    memberlist's log line
//
// News of any other cause would leave with the next probe, which wakes the rounds as well.
type rounds struct {
	node     *Node
	wakeup   chan struct{} // buffered: wakes run
	draining atomic.Bool   // see nextPacket

	mu      sync.Mutex
	targets []*target // in no order
	byKey   map[string]*target
}

// target is an instance that gets gossip.
type target struct {
	memberlist.Address
	until time.Time // zero while memberlist holds it alive
}

func newRounds(n *Node) *rounds {
	return &rounds{node: n, wakeup: make(chan struct{}, 1), byKey: make(map[string]*target)}
}

// wake says that there may be news, now or in a moment. Any lock may be held.
func (ro *rounds) wake() { await.Signal(ro.wakeup) }

// add makes a target of a peer that memberlist holds alive.
func (ro *rounds) add(peer *memberlist.Node) {
	ro.mu.Lock()
	defer ro.mu.Unlock()
	t := ro.byKey[peer.Name]
	if t == nil {
		t = new(target)
		ro.byKey[peer.Name] = t
		ro.targets = append(ro.targets, t)
	}
	*t = target{Address: peer.FullAddress()}
}

// retire follows memberlist's verdict. An instance that has not left gets gossip for a while, so that it can refute.
func (ro *rounds) retire(key string, hasLeft bool) {
	until := time.Now()
	if !hasLeft {
		until = until.Add(ro.node.settings.untuned.GossipToTheDeadTime)
	}
	ro.mu.Lock()
	defer ro.mu.Unlock()
	if t := ro.byKey[key]; t != nil {
		t.until = until
	}
}

// pick returns up to count random targets that are alive, and up to as many dead ones that it meets on the way.
// It forgets the expired ones that it meets.
func (ro *rounds) pick(count int) (alive, dead []memberlist.Address) {
	ro.mu.Lock()
	defer ro.mu.Unlock()
	for met := 0; len(alive) < count && met < len(ro.targets); {
		rest := ro.targets[met:]
		i := rand.N(len(rest))
		t := rest[i]
		switch {
		case t.until.IsZero():
			alive = append(alive, t.Address)
		case !time.Now().Before(t.until):
			rest[i] = rest[len(rest)-1]
			ro.targets = ro.targets[:len(ro.targets)-1]
			delete(ro.byKey, t.Name)
			continue
		case len(dead) < count:
			dead = append(dead, t.Address)
		}
		rest[0], rest[i] = t, rest[0]
		met++
	}
	return alive, dead
}

// run lasts as long as the transport, since a goodbye is gossip too.
func (ro *rounds) run() {
	const lastEmpty = 2 // the first round may come between wake and the news
	n := ro.node
	ctx := n.transport.Context()
	for {
		select {
		case <-ro.wakeup:
		case <-ctx.Done():
			return
		}
		for empty := 0; empty < lastEmpty && await.Sleep(ctx, n.ticker.Until(n.settings.gossipInterval())); {
			empty++
			if ro.send() {
				empty = 0
			}
		}
	}
}

// send makes one round, and reports whether there was work.
//
// News is drawn only a few times. So the dead get copies of the packets for the live: with draws of their own they
// could use them all up, just when the survivors have to confirm each other's suspicions.
func (ro *rounds) send() (busy bool) {
	n := ro.node
	alive, dead := ro.pick(n.timing.fanout())
	for i := range max(len(alive), len(dead)) {
		packet := ro.nextPacket()
		if packet == nil {
			return busy || n.gossip.queued() > 0 // those wait for the gate
		}
		busy = true
		if i < len(alive) {
			ro.write(packet, alive[i])
		}
		if i < len(dead) {
			ro.write(packet, dead[i])
		}
	}
	return busy
}

func (ro *rounds) write(packet []byte, to memberlist.Address) {
	n := ro.node
	if _, err := n.transport.WriteToAddress(packet, to); err != nil && !n.isLeaf() && !n.stopping() {
		n.quiet.Info("cannot send gossip", "addr", to.Addr, "err", err)
	}
}

// nextPacket returns memberlist's news and then the consumer's, or nil. The consumer's are left out of the draw,
// which has no room for the largest.
func (ro *rounds) nextPacket() []byte {
	n := ro.node
	ro.draining.Store(true)
	messages := n.transport.TakeBroadcasts(n.ml)
	ro.draining.Store(false)
	space := n.gossip.packet
	for _, m := range messages {
		space -= lengthSize + len(m)
	}
	if n.gate.IsOpen() {
		for _, msg := range n.gossip.next(messageHeader, space) {
			messages = append(messages, append([]byte{wire.KindUser}, msg...))
		}
	}
	if len(messages) == 0 {
		return nil
	}
	return wire.Packet(n.settings.Cluster, messages)
}

// isDraining reports whether the packet that memberlist fills may be that of a draw.
func (ro *rounds) isDraining() bool { return ro.draining.Load() }

package cluster

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// rounds runs the gossip rounds instead of memberlist: in each interval, it sends a packet to a few random members.
// memberlist's own gossip ticker is disabled, because it fires five times per second even when there is nothing to
// send.
//
// memberlist does not signal when it queues an update, so every event that can queue one calls wake:
//
//	event                                           detected through
//	an alive message, including this node's own     NotifyAlive
//	a member is declared dead, or this node leaves  NotifyLeave
//	a peer's suspicion, or its refutation           the packet or state exchange that carries it
//	this node suspects a member                     memberlist's log line
//
// An update with any other cause is sent with the next probe, which also wakes the rounds.
type rounds struct {
	node   *Node
	wakeup chan struct{}

	mu      sync.Mutex
	targets []*target // unordered
	byKey   map[string]*target
}

type target struct {
	memberlist.Address
	until time.Time // when gossip to a dead instance stops; zero while memberlist considers it alive
}

func newRounds(n *Node) *rounds {
	return &rounds{node: n, wakeup: make(chan struct{}, 1), byKey: make(map[string]*target)}
}

// wake signals that an update may be queued, now or shortly. Any lock may be held.
func (ro *rounds) wake() { await.Signal(ro.wakeup) }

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

// retire is called when memberlist declares an instance dead. Unless the instance has left, it keeps receiving gossip
// for a while, so that it can refute the claim.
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

// pick returns up to count random live targets, and up to count dead targets that it encounters while sampling. It
// removes any expired targets that it encounters.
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

// run sends gossip rounds until the transport closes. It outlives the node's context, because the goodbye is gossiped
// too.
func (ro *rounds) run() {
	// Stop only after two empty rounds, because the first may run between the call to wake and the queuing of the
	// update.
	const lastEmpty = 2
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

// send runs one gossip round, and reports whether there was anything to send.
//
// Dead targets get copies of the packets built for live targets, because memberlist's queue hands out each update only
// a few times. Separate packets for dead targets could use up those transmissions just when the survivors need to
// confirm each other's suspicions.
func (ro *rounds) send() (busy bool) {
	n := ro.node
	alive, dead := ro.pick(n.timing.fanout())
	for i := range max(len(alive), len(dead)) {
		packet := ro.nextPacket()
		if packet == nil {
			return busy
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

// nextPacket returns a packet with memberlist's updates, or nil if there are none. memberlist does not expose its
// queue, so the updates are taken from a ping on which memberlist piggybacks them.
func (ro *rounds) nextPacket() []byte {
	n := ro.node
	messages := n.transport.TakeBroadcasts(n.ml)
	if len(messages) == 0 {
		return nil
	}
	return wire.Packet(n.settings.Cluster, messages)
}

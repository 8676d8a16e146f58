package mlnet

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

type RoundsConfig struct {
	Clock  *part.Clock
	Fanout func() int    // the number of members to send to in a round
	ToDead time.Duration // how long an instance receives gossip after memberlist has declared it dead
	Failed func(addr string, err error)
}

// Rounds runs the gossip rounds instead of memberlist: in each interval, it sends a packet to a few random members.
// memberlist's own gossip ticker is disabled, because it fires five times per second even when there is nothing to
// send.
//
// memberlist does not signal when it queues an update, so every event that can queue one calls Wake:
//
//	event                                           detected through
//	an alive message, including this node's own     NotifyAlive
//	a member is declared dead, or this node leaves  NotifyLeave
//	a peer's suspicion, or its refutation           the packet or state exchange that carries it
//	this node suspects a member                     memberlist's log line
//
// An update with any other cause is sent with the next probe, which also wakes the rounds.
type Rounds struct {
	RoundsConfig
	wakeup chan struct{}

	mu      sync.Mutex
	targets []*roundTarget // unordered
	byKey   map[string]*roundTarget
}

type roundTarget struct {
	memberlist.Address
	until time.Time // when gossip to a dead instance stops; zero while memberlist considers it alive
}

func NewRounds(c RoundsConfig) *Rounds {
	return &Rounds{RoundsConfig: c, wakeup: make(chan struct{}, 1), byKey: make(map[string]*roundTarget)}
}

// Wake signals that an update may be queued, now or shortly. Any lock may be held.
func (ro *Rounds) Wake() { await.Signal(ro.wakeup) }

func (ro *Rounds) Add(peer *memberlist.Node) {
	ro.mu.Lock()
	defer ro.mu.Unlock()
	t := ro.byKey[peer.Name]
	if t == nil {
		t = new(roundTarget)
		ro.byKey[peer.Name] = t
		ro.targets = append(ro.targets, t)
	}
	*t = roundTarget{Address: peer.FullAddress()}
}

// Retire is called when memberlist declares an instance dead. Unless the instance has left, it keeps receiving gossip
// for a while, so that it can refute the claim.
func (ro *Rounds) Retire(key string, hasLeft bool) {
	until := time.Now()
	if !hasLeft {
		until = until.Add(ro.ToDead)
	}
	ro.mu.Lock()
	defer ro.mu.Unlock()
	if t := ro.byKey[key]; t != nil {
		t.until = until
	}
}

// pick returns up to count random live targets, and up to count dead targets that it encounters while sampling. It
// removes any expired targets that it encounters.
func (ro *Rounds) pick(count int) (alive, dead []memberlist.Address) {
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

// Run sends gossip rounds until the transport closes. It outlives the node's context, because the goodbye is gossiped
// too.
func (ro *Rounds) Run(t *Transport, ml *memberlist.Memberlist) {
	// Stop only after two empty rounds, because the first may run between the call to Wake and the queuing of the
	// update.
	const lastEmpty = 2
	ctx := t.Context()
	for {
		select {
		case <-ro.wakeup:
		case <-ctx.Done():
			return
		}
		for empty := 0; empty < lastEmpty && await.Sleep(ctx, ro.Clock.Until(ro.Clock.Gossip)); {
			empty++
			if ro.Send(t, ml) {
				empty = 0
			}
		}
	}
}

// Send runs one gossip round, and reports whether there was anything to send.
//
// Dead targets get copies of the packets built for live targets, because memberlist's queue hands out each update only
// a few times. Separate packets for dead targets could use up those transmissions just when the survivors need to
// confirm each other's suspicions.
func (ro *Rounds) Send(t *Transport, ml *memberlist.Memberlist) (busy bool) {
	alive, dead := ro.pick(ro.Fanout())
	for i := range max(len(alive), len(dead)) {
		// memberlist does not expose its queue, so the updates are taken from a ping on which it piggybacks them.
		messages := t.TakeBroadcasts(ml)
		if len(messages) == 0 {
			return busy
		}
		packet := wire.Packet(t.Label, messages)
		busy = true
		if i < len(alive) {
			ro.write(t, packet, alive[i])
		}
		if i < len(dead) {
			ro.write(t, packet, dead[i])
		}
	}
	return busy
}

func (ro *Rounds) write(t *Transport, packet []byte, to memberlist.Address) {
	if _, err := t.WriteToAddress(packet, to); err != nil {
		ro.Failed(to.Addr, err)
	}
}

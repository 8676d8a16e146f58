package broadcast

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// An arrival is a route by which a copy of a best-effort message reaches a node.
type arrival string

const (
	inGossip    arrival = "gossip"
	inState     arrival = "state exchange"
	fromHome    arrival = "home"
	fromOrigin  arrival = "batch of the origin"
	fromAdopter arrival = "batch of an adopter"
)

func stateOf(age time.Duration, payloads ...[]byte) []byte {
	var r recent
	for _, payload := range payloads {
		r.add(time.Now().Add(-age), payload)
	}
	return r.encode(time.Now())
}

// A spread records what a node has done with the copies of one message.
type spread struct {
	handled, duplicates, caughtUp uint64
	relayed                       uint64 // by gossip
	toLeaves, gossipedAgain       int
	carrier                       uint64
}

func TestMessageIsHandledOnceAndForwardedAsItsRoutesRequire(outer *testing.T) {
	arrivals := rapid.SliceOfN(rapid.SampledFrom([]arrival{inGossip, inState, fromHome, fromOrigin, fromAdopter}), 1, 4)
	property.Check(outer, 200, func(t *rapid.T) {
		copies := arrivals.Draw(t, "copies")
		isOriginAlive, isOriginCarrier := rapid.Bool().Draw(t, "isOriginAlive"), rapid.Bool().Draw(t, "isOriginCarrier")
		rapid.SyncTest(t, func(t *rapid.T) {
			n, nodes := startDirect(t, 1)
			d, origin, adopter := nodes[0], n.wrap(n.member("origin")), n.wrap(n.member("adopter"))
			d.change(func(s *directState) { s.gossipBudget = 10 })
			origin.setFailed(!isOriginAlive)
			if isOriginCarrier {
				d.all.carriers.note(batchHeader{carrier: origin.instance}, nil, nil)
			}
			payload := gossipFrom(outer, "origin", origin.instance, 1, "")
			for _, by := range copies {
				switch by {
				case inGossip:
					d.all.receive(payload)
				case inState:
					d.all.merge(stateOf(0, payload), false)
				case fromHome:
					d.receiveDirect(payload)
				case fromOrigin:
					d.receiveDirect(batchOf(origin.fakeNode, payload))
				case fromAdopter:
					d.receiveDirect(batchOf(adopter.fakeNode, payload))
				}
			}

			want := spread{handled: 1, duplicates: uint64(len(copies) - 1), toLeaves: 1}
			carriers := map[arrival]uint64{fromHome: origin.instance, fromOrigin: origin.instance, fromAdopter: adopter.instance}
			want.carrier = carriers[copies[0]]
			switch copies[0] {
			case inGossip:
				want.relayed, want.toLeaves = 1, 0 // the cluster forwards relayed gossip to the leaves
			case inState:
				want.caughtUp = 1
				if isOriginCarrier {
					want.carrier = origin.instance
				} else if !isOriginAlive {
					want.gossipedAgain = 1
				}
			}
			for _, by := range copies[1:] {
				switch {
				case want.carrier == gossiped:
				case by == inGossip: // the sender has fallen back to gossip
					want.relayed, want.carrier = 1, gossiped
				case by == fromOrigin, by == fromAdopter:
					want.carrier = carriers[by]
				}
			}

			synctest.Wait()
			stats, state := d.all.Stats(), d.snapshot()
			got := spread{
				handled: stats.Handled, duplicates: stats.GossipDuplicates, caughtUp: stats.CaughtUp, relayed: stats.GossipRelayed,
				toLeaves: state.toLeaves, gossipedAgain: len(state.gossipedAgain), carrier: d.all.carrierOf(key{"origin", codec.NewID(origin.instance, 1)}),
			}
			if got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		})
	})
}

func TestBatchesAndStatesSkipOnlyOldMessagesAndKeepTheAgeOfTheOthers(t *testing.T) {
	const origin, adopter = 7, 9
	for _, isBatch := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a := newNetwork(t).add("a", nil, Config{})
			a.all.seen.outOfOrder = newWindow[uint64](2)
			for _, seq := range []uint64{10, 20, 30} { // the window holds two IDs, so ID 10 is evicted
				a.all.receive(gossipFrom(t, "x", origin, seq, "earlier"))
			}
			time.Sleep(3 * time.Minute)
			a.all.opened = time.Now().Add(-time.Minute)
			var state recent
			var entries []logEntry
			for _, m := range []struct {
				seq  uint64
				age  time.Duration
				body string
			}{{10, 90 * time.Second, "forgotten"}, {40, time.Minute + ms, "before Open"}, {50, time.Minute, "new"}} {
				born, payload := time.Now().Add(-m.age), gossipFrom(t, "x", origin, m.seq, m.body)
				state.add(born, payload)
				entries = append(entries, newLogEntry(payload, false, born))
			}
			if isBatch {
				batch, _ := encodeBatch(batchHeader{carrier: adopter, first: 5}, nil, entries, maxBatch, time.Now())
				a.all.receive(batch)
				if held := a.all.carriers.byInstance[adopter].held; len(held) != 1 || held[0].position != 7 || time.Since(held[0].born) != time.Minute {
					t.Errorf("holds %+v, want the message at position 7, a minute old", held)
				}
			} else {
				a.all.merge(state.encode(time.Now()), false)
			}

			synctest.Wait()
			if got, want := a.got.bodies(), []string{"earlier", "earlier", "earlier", "new"}; !slices.Equal(got, want) {
				t.Errorf("batch %v: got %q, want %q", isBatch, got, want)
			}
			if got := a.all.Stats(); got.Skipped != 1 || got.Malformed != 0 {
				t.Errorf("batch %v: got %+v, want 1 skipped and 0 malformed", isBatch, got)
			}
			if records, err := parseState(a.all.state(), false); err != nil || len(records) != 1 || records[0].age != time.Minute {
				t.Errorf("batch %v: offers %v and %v, want one message that is a minute old", isBatch, records, err)
			}
		})
	}
}

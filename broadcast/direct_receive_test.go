package broadcast

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
)

func batchOf(carrier *fakeNode, payloads ...[]byte) []byte {
	var entries []logEntry
	for _, payload := range payloads {
		entries = append(entries, newLogEntry(payload, carrier.id != nil, time.Now()))
	}
	batch, _ := encodeBatch(batchHeader{carrier: carrier.instance}, nil, entries, maxBatch, time.Now())
	return batch
}

// signedAs returns a best-effort message that signer has signed, and that claims to be from origin.
func signedAs(t *testing.T, signer, origin *fakeNode, topic, body string) []byte {
	env := codec.Envelope{Kind: codec.KindGossip, ID: origin.all.nextID(), From: origin.name, Topic: topic, Body: []byte(body)}
	payload, err := signer.all.sign(encode(t, env))
	if err != nil {
		t.Fatal(err)
	}
	return payload
}

func TestBatchesDeliverOnlyAuthenticAndAllowedMessages(t *testing.T) {
	transports := map[string]func(t *testing.T, carrier, receiver *fakeNode, batch []byte){
		"datagram": func(_ *testing.T, _, receiver *fakeNode, batch []byte) { receiver.all.receive(batch) },
		"connection": func(t *testing.T, carrier, receiver *fakeNode, batch []byte) {
			_, _ = receiver.all.acceptBatch(carrier.asCallerOf(t.Context(), receiver), carrier.name, batch)
		},
		"connection that claims the origin's name": func(t *testing.T, _, receiver *fakeNode, batch []byte) {
			_, _ = receiver.all.acceptBatch(t.Context(), "origin", batch)
		},
	}
	for name, transport := range transports {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t)
				nodes := n.certified(t, "node:* broadcast news\n", "receiver", "origin", "carrier")
				receiver, origin, carrier := nodes[0], nodes[1], nodes[2]
				for _, node := range nodes {
					node.open(node.got, Config{})
				}
				batch := batchOf(carrier,
					signedAs(t, carrier, origin, "news", "forged"),
					signedAs(t, origin, origin, "news", "adopted"),
					signedAs(t, carrier, carrier, "secret", "forbidden"),
					signedAs(t, carrier, carrier, "news", "own"))
				transport(t, carrier, receiver, batch)
				transport(t, carrier, receiver, batch)
				synctest.Wait()
				if got, want := receiver.got.bodies(), []string{"adopted", "own"}; !slices.Equal(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
				if s := receiver.all.Stats(); s.Unproven != 2 || s.Forbidden != 1 {
					t.Errorf("got %+v, want 2 unproven and 1 forbidden", s)
				}
			})
		})
	}
}

func TestForgottenMessageIsNotHandledAgainInAnUnsecuredCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newNetwork(t).add("a", nil, Config{})
		a.all.seen.outOfOrder = newWindow[uint64](2)
		first := gossipFrom(t, "x", 7, 100, "first")
		a.all.receive(first)
		state := a.all.state()
		a.all.receive(gossipFrom(t, "x", 7, 101, "second"))
		a.all.receive(gossipFrom(t, "x", 7, 102, "third"))
		a.all.receive(first)
		a.all.merge(state, false)
		a.all.receive(gossipFrom(t, "x", 8, 1, "restarted with an earlier clock"))
		synctest.Wait()
		if got, want := a.got.bodies(), []string{"first", "restarted with an earlier clock", "second", "third"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestDirectMessagesDoNotDisplaceGossipFromTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, carrier := n.add("a", nil, Config{}), n.member("carrier")
		gossip := gossipFrom(t, "x", 7, 1, "gossip")
		a.all.receive(gossip)
		digest := a.all.digest()
		for seq := range uint64(2 * maxRecent) {
			a.all.receive(batchOf(carrier, gossipFrom(t, "carrier", carrier.instance, 1+seq, "direct")))
		}
		records, err := parseState(a.all.state(), false)
		if err != nil || len(records) != maxRecent || !slices.Equal(records[0].payload, gossip) {
			t.Errorf("got %d messages and %v, want %d that start with the gossiped one", len(records), err, maxRecent)
		}
		if a.all.digest() != digest {
			t.Error("direct messages have changed the digest, so idle nodes would exchange their states")
		}
	})
}

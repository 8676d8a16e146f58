package broadcast

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func batchOf(carrier *fakeNode, payloads ...[]byte) []byte {
	var entries []*logEntry
	for _, payload := range payloads {
		entries = append(entries, newLogEntry(payload, carrier.id != nil, time.Now()))
	}
	batch, _ := encodeBatch(batchHeader{carrier: carrier.instance}, nil, entries, maxBatch, time.Now())
	return batch
}

// signedAs returns a best-effort message that signer has signed, and that claims to be from origin.
func signedAs(t *testing.T, signer, origin *fakeNode, topic, body string) []byte {
	env := wirefmt.Envelope{Kind: codec.KindGossip, ID: origin.all.nextID(), From: origin.name, Topic: topic, Body: []byte(body)}
	payload, err := signer.all.sign(encode(t, env))
	if err != nil {
		t.Fatal(err)
	}
	return payload
}

func TestBatchesDeliverOnlyAuthenticAndAllowedMessages(t *testing.T) {
	transports := map[string]func(t *testing.T, carrier, receiver *fakeNode, batch []byte){
		"datagram": func(_ *testing.T, _, receiver *fakeNode, batch []byte) { receiver.post(batch) },
		"connection": func(t *testing.T, carrier, receiver *fakeNode, batch []byte) {
			_, _ = receiver.all.answer(carrier.asCallerOf(t.Context(), receiver), carrier.name, batch)
		},
		"connection that claims the origin's name": func(t *testing.T, _, receiver *fakeNode, batch []byte) {
			_, _ = receiver.all.answer(t.Context(), "origin", batch)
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
					signedAs(t, origin, origin, "news", "carried"),
					signedAs(t, carrier, carrier, "secret", "forbidden"),
					signedAs(t, carrier, carrier, "news", "own"))
				transport(t, carrier, receiver, batch)
				transport(t, carrier, receiver, batch)
				synctest.Wait()
				if got, want := receiver.got.bodies(), []string{"carried", "own"}; !slices.Equal(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
				if s := receiver.all.Stats(); s.Unproven != 2 || s.Forbidden != 1 {
					t.Errorf("got %+v, want 2 unproven and 1 forbidden", s)
				}
			})
		})
	}
}

func TestMessageWithoutACarrierIsCarriedOnceByAMember(t *testing.T) {
	for _, isLeaf := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n, nodes := startNodes(t, 2)
			nodes[0].change(func(s *portState) { s.isLeaf = isLeaf })
			for range 3 {
				nodes[0].all.receive(gossipFrom(t, "x", 7, 1, "hello"), true)
			}
			want := map[bool]int{false: 1, true: 0}[isLeaf]
			if sent, handled := len(n.takeSent(nodes[1])), nodes[0].handled(); sent != want || nodes[1].handled() != want || handled != 1 {
				t.Errorf("on a leaf %v: handled %d messages and sent %d batches, want 1 and %d", isLeaf, handled, sent, want)
			}
		})
	}
}

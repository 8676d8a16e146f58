package cluster

import (
	"bytes"
	"context"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzReceive checks that a message is delivered unchanged or not at all, and never both delivered and counted as
// malformed.
func FuzzReceive(f *testing.F) {
	fuzzing.Add(f, wire.UserMsg(wire.MsgGossip, []byte("x")))
	fuzzing.Add(f, wire.Goodbye("node2", 7))
	fuzzing.Add(f, []byte{})
	fuzzing.Add(f, wire.Offer{From: 7, Digest: 1, For: 8}.Msg())
	fuzzing.Add(f, wire.UserMsg(wire.MsgFull, []byte{wire.FullName}))
	q := wirefmt.ServiceQuery{Token: 1, Owner: 1, From: "node2", FromInstance: 7}
	a := wirefmt.ServiceAnswer{Token: 1, Owner: 7, Revision: 1, Total: 1, Services: []wirefmt.Service{{Name: "a", Endpoint: ":1"}}}
	for kind, parts := range map[byte]func([]byte) ([]byte, error){wire.MsgQuery: q.Append, wire.MsgAnswer: a.Append} {
		b, err := parts([]byte{wire.MsgVersion, kind})
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
	}
	n, c := isolated(f), &consumer{GossipConsumer: new(mailbag).consumer(), detach: func() {}}
	n.port.consumer.Store(c)
	pop := func() ([]byte, bool) {
		if len(c.queue) == 0 {
			return nil, false
		}
		m, ok := c.next(context.Background())
		return m.payload, ok
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			n.handleMsg(b)
			pop()
		})
		before := n.counts().Malformed
		n.handleMsg(b)
		payload, delivered := pop()
		if delivered && (len(b) < 3 || !bytes.Equal(payload, b[2:])) {
			t.Errorf("%x was delivered as %x", b, payload)
		}
		if malformed := n.counts().Malformed != before; malformed && delivered {
			t.Errorf("%x was both delivered and counted as malformed", b)
		}
	})
}

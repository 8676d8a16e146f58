package cluster

import (
	"context"
	"encoding/binary"
	"math"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A forger forges memberlist messages, using the socket and gossip key of a node.
type forger struct {
	t    testing.TB
	node *Node
}

// lastIncarnation is the highest incarnation number, so no refutation can exceed it.
const lastIncarnation = math.MaxUint32

// A field is one field of a memberlist message. send encodes it in the longest msgpack form.
type field struct {
	name  string
	value any
}

func (f *forger) send(to *Node, kind byte, fields ...field) {
	f.t.Helper()
	b := []byte{kind, 0x80 | byte(len(fields))}
	raw := func(s []byte) { b = append(binary.BigEndian.AppendUint16(append(b, 0xda), uint16(len(s))), s...) }
	for _, field := range fields {
		raw([]byte(field.name))
		switch v := field.value.(type) {
		case string:
			raw([]byte(v))
		case []byte:
			raw(v)
		case int:
			b = binary.BigEndian.AppendUint32(append(b, 0xce), uint32(v))
		}
	}
	if _, err := f.node.transport.WriteToAddress(labeled(to, b), memberlist.Address{Name: to.key, Addr: to.Addr()}); err != nil {
		f.t.Fatal(err)
	}
}

// flood repeatedly sends msgs as user messages until stop is called.
func (f *forger) flood(to *Node, msgs ...[]byte) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			for _, msg := range msgs {
				_, _ = f.node.transport.WriteTo(labeled(to, append([]byte{wire.KindUser}, msg...)), to.Addr())
			}
			time.Sleep(2 * time.Millisecond)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// alive forges an alive message for the instance with the given key.
func (f *forger) alive(to *Node, key string, addr netip.AddrPort, meta []byte, incarnation int) {
	f.t.Helper()
	f.send(to, wire.KindAlive, field{"Incarnation", incarnation}, field{"Node", key}, field{"Addr", addr.Addr().AsSlice()},
		field{"Port", int(addr.Port())}, field{"Meta", meta}, field{"Vsn", []byte{1, 5, 2, 0, 1, 0}})
}

// gone forges a suspect or dead message. A dead message whose from equals key means that the instance left.
func (f *forger) gone(to *Node, kind byte, key, from string, incarnation int) {
	f.t.Helper()
	f.send(to, kind, field{"Incarnation", incarnation}, field{"Node", key}, field{"From", from})
}

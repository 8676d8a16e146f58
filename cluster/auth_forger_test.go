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

// forger holds the gossip key and forges memberlist's messages.
type forger struct {
	t    testing.TB
	node *Node // whose socket and key it uses
}

// lastIncarnation is one that nothing can follow.
const lastIncarnation = math.MaxUint32

// field is one of a message. Their encoding is msgpack, with the longest form of everything.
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

// flood sends messages of this package again and again until stop is called.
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

// alive says that an instance is alive at addr and has that metadata.
func (f *forger) alive(to *Node, key string, addr netip.AddrPort, meta []byte, incarnation int) {
	f.t.Helper()
	f.send(to, wire.KindAlive, field{"Incarnation", incarnation}, field{"Node", key}, field{"Addr", addr.Addr().AsSlice()},
		field{"Port", int(addr.Port())}, field{"Meta", meta}, field{"Vsn", []byte{1, 5, 2, 0, 0, 0}})
}

// gone says that an instance is suspected or dead, or that it left when it says so itself.
func (f *forger) gone(to *Node, kind byte, key, from string, incarnation int) {
	f.t.Helper()
	f.send(to, kind, field{"Incarnation", incarnation}, field{"Node", key}, field{"From", from})
}

package cluster

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// forgedAlive returns an unencrypted memberlist alive message for a new node.
func forgedAlive(t testing.TB, n *Node, name string) []byte {
	t.Helper()
	md := wirefmt.Metadata{Name: name, Instance: 9, Epoch: 1}
	meta, err := md.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	b := []byte{4, 0x86} // alive, with six fields
	text := func(s string) { b = append(append(b, 0xa0|byte(len(s))), s...) }
	raw := func(v []byte) { b = append(binary.BigEndian.AppendUint16(append(b, 0xda), uint16(len(v))), v...) }
	text("Incarnation")
	b = append(b, 0xce, 0xff, 0xff, 0xff, 0xff)
	text("Node")
	raw([]byte(roster.Key(name, md.Instance)))
	text("Addr")
	raw([]byte{127, 0, 0, 1})
	text("Port")
	b = append(b, 0xcd, 0x1f, 0x0a)
	text("Meta")
	raw(meta)
	text("Vsn")
	raw([]byte{1, 5, 2, 0, 1, 0})
	return labeled(n, b)
}

// Without a gossip key, one packet can forge a member. With a key, the packet has no effect.
func TestGossipKeyBlocksForgedPackets(t *testing.T) {
	open, keyed := start(t, "node1", insecure), start(t, "node1", insecure, withKey(testKey))
	send := func(n *Node, b []byte) {
		conn, err := net.Dial("udp", n.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(b); err != nil {
			t.Fatal(err)
		}
	}
	testwait.For(t, "a forged member is believed without a key", func() bool {
		send(open, forgedAlive(t, open, "ghost"))
		_, found := open.Member("ghost")
		return found
	})
	before := keyed.Stats()
	for _, c := range []struct {
		name  string
		b     []byte
		count func(Strangers) uint64
	}{
		{"in the clear", forgedAlive(t, keyed, "ghost"), func(s Strangers) uint64 { return s.PlainPackets }},
		{"with another key", ring(t, "fedcba9876543210").all().Encrypt(forgedAlive(t, keyed, "ghost")), func(s Strangers) uint64 { return s.ForeignPackets }},
		{"padding of memberlist's first version", append(make([]byte, 13), bytes.Repeat([]byte{255}, 32)...), func(s Strangers) uint64 { return s.PlainPackets }},
		{"nothing sealed", []byte{wire.KindEncrypted}, func(s Strangers) uint64 { return s.ForeignPackets }},
	} {
		had := c.count(keyed.Stats().Strangers)
		testwait.For(t, c.name, func() bool { send(keyed, c.b); return c.count(keyed.Stats().Strangers) > had })
	}
	after := keyed.Stats()
	after.Strangers, after.Sleeps = before.Strangers, before.Sleeps // the machine may stall
	if _, found := keyed.Member("ghost"); found || after != before {
		t.Errorf("stats changed from %+v to %+v, want changes only in Strangers", before, after)
	}
}

// A peer without the key announces gigabytes of data. The node must not allocate memory for it.
func TestUnauthenticatedPeerCannotForceAllocation(t *testing.T) {
	n := start(t, "node1", withKey(testKey))
	before := heap()
	var conns []net.Conn
	var sent sync.WaitGroup
	for i := range 20 {
		conn, err := net.Dial("tcp", n.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
		message := [][]byte{
			{10, 0x7f, 0xff, 0xff, 0xff, 1}, // memberlist's header for an encrypted stream
			slices.Concat([]byte{wire.KindPushPull, 0x81, 0xa5}, []byte("Nodes"), []byte{0xce, 0x7f, 0, 0, 0}),
			{wire.KindTLS, 3, 1, 0x40, 0, 1, 0xff, 0xff, 0xff}, // a ClientHello of 16 MiB
			{wire.KindTLS, 3, 1, 0x40, 0, 1, 0, 0xff, 0xff},    // a ClientHello of plausible size
		}[i%4]
		sent.Go(func() {
			if _, err := conn.Write(message); err == nil {
				_, _ = io.Copy(conn, io.LimitReader(zeros{}, testwait.Size[int64](2<<20, 15<<20)))
			}
		})
	}
	join(t, start(t, "node2", withKey(testKey)), n)
	sent.Wait()
	if grown := heap() - before; grown > 8<<20 {
		t.Errorf("the heap grew by %d MiB, want at most 8", grown>>20)
	}
	for _, conn := range conns {
		_ = conn.Close()
	}
	testwait.For(t, "all are refused", func() bool { s := n.Stats().Strangers; return s.PlainStreams+s.ForeignStreams+s.MuteStreams == 20 })
	testwait.For(t, "all budgets are released", func() bool {
		return n.transport.Memory.Used()+n.transport.Streams.Used()+n.transport.Handshakes.Used() == 0
	})
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }

// Unfinished handshakes hold a bounded number of slots for a few seconds. Members can still exchange state during
// that time.
func TestStalledHandshakesDoNotBlockMembers(t *testing.T) {
	simulatedAlone(t, testStalledHandshakesDoNotBlockMembers)
}

func testStalledHandshakesDoNotBlockMembers(t *testing.T) {
	const crowd = 3000
	n, other := start(t, "node1", withKey(testKey)), start(t, "node2", withKey(testKey))
	join(t, other, n)
	base, before := runtime.NumGoroutine(), heap()
	strangers := process(t, "127.0.0.77:0")
	var most int
	for i := range crowd {
		conn, err := strangers.DialContext(t.Context(), n.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if i%2 == 0 {
			_, _ = conn.Write([]byte{wire.KindTLS, 3, 1, 1, 0, 1, 0, 0, 252, 3, 3}) // it may be closed already
		}
		most = max(most, n.Stats().Strangers.Pending)
		if i%1000 == 999 {
			if err := other.exchanges.exchange(testContext(t), n.transport.Advertise); err != nil {
				t.Errorf("a member's state exchange failed: %v", err)
			}
		}
	}
	if most > mlnet.MaxHandshakes/2+1 {
		t.Errorf("got %d pending handshakes, want at most %d", most, mlnet.MaxHandshakes/2+1)
	}
	if grown := heap() - before; grown > 16<<20 {
		t.Errorf("the heap grew by %d MiB, want at most 16", grown>>20)
	}
	began := time.Now()
	testwait.For(t, "all stalled connections are closed", func() bool {
		s := n.Stats().Strangers
		return s.MuteStreams+s.SurplusStreams >= crowd && s.Pending == 0
	})
	testwait.For(t, "their goroutines are gone", func() bool { return runtime.NumGoroutine() < base+20 })
	t.Logf("the connections were closed after %v", time.Since(began))
	if status(n, "node2") != Alive || status(other, "node1") != Alive {
		t.Error("the members no longer list each other as alive")
	}
}

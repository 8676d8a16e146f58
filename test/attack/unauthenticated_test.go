//go:build integration

package attack

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// Gossip from an attacker with neither the key nor a certificate only increments a counter.
func TestUnauthenticatedGossipIsRejected(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	honest := w.fetchRecords(victim, w.identity("spy", pki.Leaf{}))["honest"]
	other := make([]byte, 32)
	_, _ = rand.Read(other)
	believed := labeled(w.name, alive(honest.key(), w.elsewhere, honest.raw, versions))
	packet := func(b []byte) func(testing.TB) {
		return func(t testing.TB) { sendPackets(t, victim.addr(), b) }
	}
	stream := func(b []byte) func(testing.TB) {
		return func(t testing.TB) {
			c, err := net.DialTimeout("tcp", victim.addr(), soon)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_, _ = c.Write(b)
			_ = c.(*net.TCPConn).CloseWrite()
			_, _ = io.Copy(io.Discard, c)
		}
	}
	var (
		plain   = func(s *nodeStats) *uint64 { return &s.Gossip.Strangers.PlainPackets }
		foreign = func(s *nodeStats) *uint64 { return &s.Gossip.Strangers.ForeignPackets }
		streams = func(s *nodeStats) *uint64 { return &s.Gossip.Strangers.PlainStreams }
	)
	for _, a := range []attack{
		{"a node is elsewhere", packet(believed), plain, nil},
		{"the same, sealed with another key", packet(sealed(sealer(t, other), believed)), foreign, nil},
		{"a node is dead", packet(labeled(w.name, gone(kindDead, honest.key(), honest.key()))), plain, nil},
		{"ping", packet(labeled(w.name, message(kindPing, field{"SeqNo", 1}))), plain, nil},
		{"padding of memberlist's first encryption", packet(make([]byte, 45)), plain, nil},
		{"a seal around nothing", packet([]byte{kindSealed}), foreign, nil},
		{"a packet of 60 KiB", packet(make([]byte, 60<<10)), plain, nil},
		{"a state of two thousand million nodes", stream(labeled(w.name, message(kindPushPull, field{"Nodes", 0x7fffffff}))), streams, nil},
		{"memberlist's encryption, two gigabytes of it", stream([]byte{kindEncrypt, 0x7f, 0xff, 0xff, 0xff, 1}), streams, nil},
		{"a compressed stream", stream([]byte{kindCompress, 0x82}), streams, nil},
	} {
		victim.withstand(t, a)
	}
}

// Unauthenticated peers announce huge messages and send as much as they can. The node must not buffer the data.
func TestUnauthenticatedDataIsNotBuffered(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const strangers = 20
	w := newCluster(t)
	victim := w.start("victim", nodeSpec{})
	base := victim.settle()
	var wg sync.WaitGroup
	for i := range strangers {
		wg.Go(func() {
			c, err := net.DialTimeout("tcp", victim.addr(), soon)
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
			said := [][]byte{
				{kindEncrypt, 0x7f, 0xff, 0xff, 0xff, 1},
				message(kindPushPull, field{"Nodes", 0x7fffffff}),
				[]byte("\x16\x03\x01\x40\x00\x01\xff\xff\xff"), // a ClientHello of 16 MiB
			}[i%3]
			_, _ = c.Write(said)
			for chunk := make([]byte, 64<<10); err == nil; {
				_ = c.SetWriteDeadline(time.Now().Add(soon))
				_, err = c.Write(chunk)
			}
		})
	}
	var most int64
	r := victim.wait("all are refused", func(r nodeReport) bool {
		most = max(most, r.Heap)
		s := r.Stats.Gossip.Strangers
		return s.PlainStreams+s.ForeignStreams+s.MuteStreams == strangers
	})
	wg.Wait()
	t.Logf("the heap grew by %d KiB, RSS is %d MiB", (most-base.Heap)>>10, r.RSS>>20)
	if most-base.Heap > 16<<20 {
		t.Errorf("the heap grew by %d bytes, want at most 16 MiB", most-base.Heap)
	}
}

// Unauthenticated peers flood both ports of a node. Half send nothing and half send part of a ClientHello. They
// occupy only the handshake slots, and members are still served.
func TestHandshakeFloodDoesNotBlockMembers(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	strangers := uint64(3000) // per port
	const (
		gossip   = 256 / 2
		surplus  = 256 / 2 // connections that may briefly wait to send a preamble
		messages = 128 / 2 // the other half is for other addresses
	)
	needFiles(t, 2*strangers+500)
	needAddresses(t) // the flood needs a different address from the members
	from := net.Dialer{Timeout: soon, LocalAddr: &net.TCPAddr{IP: net.ParseIP(address(1))}}
	w := newCluster(t)
	victim := w.start("victim", nodeSpec{})
	honest := &asker{w.start("honest", nodeSpec{Asks: "victim"}).process}
	before := honest.baseline()
	base := victim.settle()
	half := clientHello(t)[:150]
	var (
		mu    sync.Mutex
		conns []net.Conn
		next  atomic.Uint64
		wg    sync.WaitGroup
	)
	ports := []string{victim.addr(), victim.service(unicast.ServiceRep)}
	for range 8 {
		wg.Go(func() {
			for i := next.Add(1); i <= 2*strangers; i = next.Add(1) {
				c, err := from.Dial("tcp", ports[i%2])
				if err != nil {
					t.Errorf("connection %d: %v", i, err)
					return
				}
				if i%4 < 2 {
					_, _ = c.Write(half) // it may be closed already
				}
				mu.Lock()
				conns = append(conns, c)
				mu.Unlock()
			}
		})
	}
	var most struct{ gossip, messages, goroutines int }
	arrived := make(chan struct{})
	go func() { wg.Wait(); close(arrived) }()
	began := time.Now()
	look := func() nodeReport {
		r := victim.look()
		most.gossip = max(most.gossip, r.Stats.Gossip.Strangers.Pending)
		most.messages = max(most.messages, r.Stats.Rep.Pending)
		most.goroutines = max(most.goroutines, r.Goroutines-base.Goroutines)
		return r
	}
	victim.eventually("all connections are rejected", func() bool {
		s := look().Stats
		return s.Gossip.Strangers.MuteStreams+s.Gossip.Strangers.SurplusStreams >= strangers && s.Rep.Refused+s.Rep.HandshakeFailed >= strangers
	}, func() any { return victim.look().Stats })
	during := honest.check("during")
	victim.eventually("goroutines and heap return to the baseline", func() bool {
		r := victim.settle()
		return r.Goroutines <= base.Goroutines && r.Heap < base.Heap+1<<20
	}, func() any { return fmt.Sprint(base.Goroutines, base.Heap, victim.look()) })
	t.Logf("p99 %v, %v before; at most %+v pending; finished after %v", during.P99, before.P99, most, time.Since(began))
	if most.gossip > gossip+2 || most.messages > messages+1 || // allows for the honest node's handshakes
		most.goroutines > 2*(gossip+surplus+messages) { // a reader for each slot, and a closer at its deadline
		t.Errorf("too many concurrent handshakes or goroutines: %+v", most)
	}
	<-arrived
	for _, c := range conns {
		_ = c.Close()
	}
	if r := victim.look(); r.Stats.Gossip.Alive != 2 || r.Stats.Gossip.Failed != 0 {
		t.Errorf("got members %+v, want 2 alive and none failed", r.Members)
	}
}

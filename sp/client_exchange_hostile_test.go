package sp_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// Peers that connect, send arbitrary data and disconnect must not leak connections, goroutines or memory.
func TestMisbehavingPeersLeakNothing(t *testing.T) {
	protos := map[string]uint16{
		"publisher": protoSub, "subscriber": protoPub, "pair": protoPair, "bus": protoBus, "star": protoStar, "peer": protoPeer,
	}
	for _, p := range patterns {
		t.Run(p.name, func(t *testing.T) {
			s := p.open(t)
			url := join(t, s)
			addr := strings.TrimPrefix(url, "tcp://")
			base, before := runtime.NumGoroutine(), heap()
			var wg sync.WaitGroup
			stop, cancel := context.WithCancel(context.Background())
			if s.recv != nil {
				wg.Go(func() {
					for {
						if _, err := s.recv(stop); err != nil {
							return
						}
					}
				})
			}
			if s.send != nil {
				wg.Go(func() {
					for stop.Err() == nil {
						_ = s.send(stop, make([]byte, 5000))
						time.Sleep(100 * time.Microsecond)
					}
				})
			}
			var storm sync.WaitGroup
			for i := range 8 {
				random := testwait.Rand(fmt.Sprint(t.Name(), i))
				storm.Go(func() {
					for range rounds(40) {
						visit(random, addr, protos[p.name])
					}
				})
			}
			storm.Wait()
			testwait.For(t, "all connections are closed", func() bool { return s.Stats().Pipes == 0 })
			cancel()
			wg.Wait()
			testwait.For(t, "their goroutines have exited", func() bool { return runtime.NumGoroutine() <= base })
			if grown := heap() - before; grown > 4<<20 {
				t.Errorf("the heap grew by %d bytes", grown)
			}
		})
	}
}

// visit connects to addr and performs one random, usually invalid, exchange.
func visit(random *rand.Rand, addr string, proto uint16) {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(soon))
	_, _ = c.Write(greeting(proto))
	if _, err := io.ReadFull(c, make([]byte, 8)); err != nil {
		return
	}
	hops := []byte{0, 0, 0, byte(random.IntN(12))}
	switch random.IntN(6) {
	case 0: // no data
	case 1: // a length prefix without a body
		_, _ = c.Write(binary.BigEndian.AppendUint64(nil, 1<<19))
	case 2: // an oversized length
		_, _ = c.Write(binary.BigEndian.AppendUint64(nil, 1<<62))
		_, _ = c.Read(make([]byte, 1000))
	case 3: // garbage
		b := make([]byte, 300)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		_, _ = c.Write(frame(b))
	case 4: // well-formed frames
		for range 50 {
			_, _ = c.Write(frame(hops, make([]byte, random.IntN(30_000))))
		}
	case 5: // a partial message, then a reset
		_, _ = c.Write(frame(hops, make([]byte, 20_000))[:10_000])
		_ = c.(*net.TCPConn).SetLinger(0)
	}
}

// A message at the limit is delivered. A larger one closes the connection before its body is read.
func TestExchangeEnforcesMaxMessage(t *testing.T) {
	const limit = 50_000
	for _, p := range []struct {
		name  string
		open  func() receiverEndpoint
		proto uint16
		head  []byte
	}{
		{"pair", func() receiverEndpoint { return opened(t, sp.NewPair, sp.Config{MaxMessage: limit}) }, protoPair, nil},
		{"bus", func() receiverEndpoint { return opened(t, sp.NewBus, sp.Config{MaxMessage: limit}) }, protoBus, nil},
		{"star", func() receiverEndpoint { return opened(t, sp.NewStar, sp.Config{MaxMessage: limit}) }, protoStar, make([]byte, 4)},
		{"peer", func() receiverEndpoint { return opened(t, sp.NewPeer, sp.Config{MaxMessage: limit}) }, protoPeer, make([]byte, 4)},
		{"subscriber", func() receiverEndpoint {
			s := opened(t, sp.NewSubscriber, sp.Config{MaxMessage: limit})
			s.Subscribe("")
			return s
		}, protoPub, nil},
	} {
		t.Run(p.name, func(t *testing.T) {
			s := p.open()
			c := dialRaw(t, join(t, s), p.proto)
			body := make([]byte, limit)
			c.send(frame(p.head, body))
			recv(t, s, string(body))
			c.send(binary.BigEndian.AppendUint64(nil, uint64(len(p.head)+limit+1)))
			_ = c.waitClosed()
			testwait.For(t, "TooLarge is 1", func() bool { return s.Stats().TooLarge == 1 })
		})
	}
}

func TestNonReadingPeersUseBoundedMemoryAndAreDisconnected(t *testing.T) {
	const queue, crowd = 64 << 10, 30
	peer := opened(t, sp.NewPeer, sp.Config{QueueBytes: queue, StallTimeout: 500 * time.Millisecond})
	url := join(t, peer)
	for range crowd {
		dialRaw(t, url, protoPeer)
	}
	must(t, peer.WaitConnected(within(t, soon), crowd))
	before := heap()
	for range 2000 {
		must(t, peer.SendAll(make([]byte, 4000)))
	}
	if grown := heap() - before; grown > 4*crowd*queue {
		t.Errorf("the heap grew by %d bytes", grown)
	}
	testwait.For(t, "all are disconnected", func() bool { // once their socket buffers are full
		for range 20 {
			must(t, peer.SendAll(make([]byte, 4000)))
		}
		return peer.Stats().Pipes == 0
	})
	if st := peer.Stats(); st.Stall != crowd || st.Skipped == 0 || st.SendLost == 0 {
		t.Errorf("stats = %+v, want Stall %d and nonzero Skipped and SendLost", st, crowd)
	}
}

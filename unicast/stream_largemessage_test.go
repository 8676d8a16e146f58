package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// One peer announces a large message and then sends only keepalives. Another peer waits for that memory, and
// eventually gets it.
func TestStalledLargeMessageLosesItsMemory(t *testing.T) {
	synctest.Test(t, testStalledLargeMessageLosesItsMemory)
}

func testStalledLargeMessageLosesItsMemory(t *testing.T) {
	type result struct {
		node string
		size int
		err  error
	}
	results := make(chan result, 2)
	mux := NewMux()
	if err := mux.RouteStream("take", StreamHandlerFunc(func(ctx context.Context, s *Stream) error {
		msg, err := s.Recv(ctx)
		results <- result{s.Node(), len(msg), err}
		return err
	})); err != nil {
		t.Fatal(err)
	}
	const size = 60_000
	cfg := Config{
		StreamWindow: minStreamWindow, StreamBytes: size * messageMemoryDivisor, MaxStreams: 2 * peerShareDivisor,
		StreamTimeout: 4 * time.Second, Logger: slog.New(slog.DiscardHandler),
	}
	cfg.wired().Network = simnet.New(1).Start(netip.MustParseAddr("127.0.0.1"))
	m, err := ListenOn(nowhere{}, mux, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	x := &frameInjector{t: t, m: m}
	whole := append(binary.AppendUvarint(nil, size), make([]byte, size)...)
	ids := map[string]codec.ID{"slow": wirefmt.NewID(7, 1), "good": wirefmt.NewID(7, 2)}
	send := func(node string, from, to int) wirefmt.StreamAck {
		t.Helper()
		_, ack := x.send(at("192.0.2.1"), node, &wirefmt.StreamFrame{
			ID: ids[node], Offset: uint64(from), Data: whole[from:to], Sum: crc32.Checksum(whole[:to], flow.Castagnoli),
		})
		return ack
	}
	for _, node := range []string{"slow", "good"} {
		x.send(at("192.0.2.1"), node, &wirefmt.StreamFrame{ID: ids[node], Open: true, Text: "take", Credit: wirefmt.StreamCredit{Limit: 1 << 20}})
		send(node, 0, 100)
		for claimed := false; !claimed; time.Sleep(time.Millisecond) {
			s, _ := m.streams.find(streamKey{node: node, id: ids[node]})
			s.mu.Lock()
			claimed = s.claim != nil
			s.mu.Unlock()
		}
	}
	for sent := 100; sent < size; {
		send("slow", 0, 0) // keepalive
		to := min(sent+minStreamWindow/4, len(whole))
		if ack := send("good", sent, to); ack.State == wirefmt.StreamTaken {
			sent = to
		} else if ack.State != wirefmt.StreamFull {
			t.Fatalf("after %d bytes: got %+v, want StreamTaken or StreamFull", sent, ack)
		} else {
			time.Sleep(50 * time.Millisecond)
		}
	}
	ends := make(map[string]result) // the handlers return in any order
	for range 2 {
		r := <-results
		ends[r.node] = r
	}
	if r := ends["slow"]; !errors.Is(r.err, ErrBusy) {
		t.Errorf("the slow stream got %+v, want ErrBusy", r)
	}
	if r := ends["good"]; r.size != size || r.err != nil {
		t.Errorf("the good stream got %+v, want the whole message", r)
	}
	m.Close()
	if r := m.streams.messageMemory; !r.Claim(r.Limit()).IsGranted() {
		t.Error("memory is still claimed")
	}
}

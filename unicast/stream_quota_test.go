package unicast

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A frameInjector passes stream frames to a Messenger from any address and under any name.
type frameInjector struct {
	t *testing.T
	m *Messenger
	n uint64 // streams requested so far
}

func (x *frameInjector) send(from net.Addr, name string, f *wirefmt.StreamFrame) (wirefmt.Status, wirefmt.StreamAck) {
	x.t.Helper()
	f.Opener, f.ToInstance = true, x.m.instance
	body, err := f.Append(nil)
	if err != nil {
		x.t.Fatal(err)
	}
	env := wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(7, 1), From: name, To: x.m.name, Topic: protocol.TopicStream, Body: body}
	raw, err := env.Append(nil)
	if err != nil {
		x.t.Fatal(err)
	}
	reply, err := wirefmt.ParseReply(x.m.onRequest(context.Background(), sp.Inbound{Body: raw, Remote: from}), wirefmt.MaxText)
	if err != nil {
		x.t.Fatal(err)
	}
	var ack wirefmt.StreamAck
	if reply.Status == wirefmt.StatusOK {
		if ack, err = wirefmt.ParseStreamAck(reply.Body); err != nil {
			x.t.Fatal(err)
		}
	}
	return reply.Status, ack
}

// open requests a stream under a new name, and reports whether it was accepted.
func (x *frameInjector) open(from net.Addr) bool {
	x.t.Helper()
	x.n++
	status, _ := x.send(from, fmt.Sprint("invented", x.n), &wirefmt.StreamFrame{
		ID: wirefmt.NewID(7, x.n), Open: true, Text: "hold", Credit: wirefmt.StreamCredit{Limit: 1 << 20},
	})
	return status == wirefmt.StatusOK
}

func at(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }

// One address that invents names gets at most half of the stream slots, and every other source still gets some.
func TestStreamsOfInventedNames(t *testing.T) {
	mux := NewMux()
	if err := mux.RouteStream("hold", StreamHandlerFunc(func(ctx context.Context, _ *Stream) error {
		<-ctx.Done()
		return nil
	})); err != nil {
		t.Fatal(err)
	}
	const most = 64
	m, err := ListenOn(nowhere{}, mux, Config{MaxStreams: most, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	x := &frameInjector{t: t, m: m}
	open := func(from func(i int) net.Addr) (n int) {
		for i := range 2 * most {
			if x.open(from(i)) {
				n++
			}
		}
		return n
	}
	always := func(from net.Addr) func(int) net.Addr { return func(int) net.Addr { return from } }
	if n := open(always(at("192.0.2.1"))); n != most/2 {
		t.Errorf("got %d streams from one address, want %d", n, most/2)
	}
	for name, from := range map[string]func(int) net.Addr{
		"another one":          always(at("192.0.2.2")),
		"an IPv6 network":      func(i int) net.Addr { return at(fmt.Sprintf("2001:db8::%x", i+1)) },
		"one relay or another": func(i int) net.Addr { return relayedAddr{at(fmt.Sprintf("198.51.100.%d", i+1)), "relay"} },
	} {
		if n := open(from); n != most/16 {
			t.Errorf("from %s: got %d streams, want %d", name, n, most/16)
		}
	}
	// The node's streams to itself are not affected.
	s, failure := m.Stream(t.Context(), m.name, "hold")
	if failure != nil {
		t.Fatal(failure)
	}
	s.Close()
	// A finished stream returns its slot to its source address.
	for i := range x.n {
		x.send(nil, fmt.Sprint("invented", i+1), &wirefmt.StreamFrame{ID: wirefmt.NewID(7, i+1), Reset: wirefmt.StreamResetProgram})
	}
	for end := time.Now().Add(testwait.Limit); ; time.Sleep(time.Millisecond) {
		m.streams.mu.Lock()
		live, owners := len(m.streams.live), m.streams.owners.Owners()
		m.streams.mu.Unlock()
		if live == 0 && owners == 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("got %d streams of %d addresses, want none", live, owners)
		}
	}
	if !x.open(at("192.0.2.1")) {
		t.Error("the slots were not released")
	}
}

// A relay knows the IDs of the streams that it carries. Opening a stream with another node's ID must not affect that
// node's stream, whether it is live or finished.
func TestStreamIDsOfOthers(t *testing.T) {
	mux := NewMux()
	if err := mux.RouteStream("hold", StreamHandlerFunc(func(ctx context.Context, _ *Stream) error {
		<-ctx.Done()
		return nil
	})); err != nil {
		t.Fatal(err)
	}
	m, err := ListenOn(nowhere{}, mux, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	x := &frameInjector{t: t, m: m}
	for i, c := range []struct {
		window uint64
		state  wirefmt.StreamState
	}{
		{1 << 20, wirefmt.StreamTaken},
		{1, wirefmt.StreamEnded}, // too small, so the streams fail immediately
	} {
		id := wirefmt.NewID(7, uint64(i))
		for _, f := range []wirefmt.StreamFrame{
			{ID: id, Open: true, Text: "hold", Credit: wirefmt.StreamCredit{Limit: c.window}},
			{ID: id},
		} {
			for _, name := range []string{"node1", "relay"} {
				if status, ack := x.send(at("192.0.2.1"), name, &f); status != wirefmt.StatusOK || ack.State != c.state {
					t.Errorf("%s: got %v, %+v; want state %v", name, status, ack, c.state)
				}
			}
		}
	}
	if n := len(m.streams.all()); n != 2 {
		t.Errorf("got %d tracked streams, want 2", n)
	}
}

// The opener treats StreamUnknown as NotDelivered, so that must never be the answer to a frame that started a
// handler.
func TestStreamThatFailsImmediatelyCountsAsOpened(t *testing.T) {
	mux := NewMux()
	if err := mux.RouteStream("lost", StreamHandlerFunc(func(_ context.Context, s *Stream) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.endLocked(ErrStreamLost) // as when its first frame cannot reach the opener
		return nil
	})); err != nil {
		t.Fatal(err)
	}
	m, err := ListenOn(nowhere{}, mux, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	x := &frameInjector{t: t, m: m}
	for n := range uint64(20_000) {
		open := wirefmt.StreamFrame{ID: wirefmt.NewID(7, n), Open: true, Text: "lost", Credit: wirefmt.StreamCredit{Limit: 1 << 20}}
		if _, ack := x.send(at("127.0.0.1"), "node1", &open); ack.State == wirefmt.StreamUnknown {
			t.Fatalf("stream %d is unknown, although its handler has run", n)
		}
	}
}

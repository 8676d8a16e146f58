package sp_test

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A message is forwarded along a chain of stars for at most eight hops.
func TestStarForwardsUpToHopLimit(t *testing.T) {
	line := make([]*sp.Star, 10)
	for i := range line {
		line[i] = opened(t, sp.NewStar, sp.Config{})
		if i > 0 {
			url, err := line[i].Listen(anyPort)
			must(t, err)
			must(t, line[i-1].Dial(url))
			must(t, line[i].WaitConnected(within(t, soon), 1))
		}
	}
	must(t, line[0].WaitConnected(within(t, soon), 1))
	for _, s := range line[1:9] {
		must(t, s.WaitConnected(within(t, soon), 2))
	}
	large := string(bytes.Repeat([]byte("large"), 50_000))
	for _, body := range []string{"", "hello", large} {
		must(t, line[0].Send([]byte(body)))
		for _, s := range line[1:9] {
			recv(t, s, body)
		}
	}
	testwait.For(t, "the last one has dropped them", func() bool { return line[9].Stats().Expired == 3 })
	for _, s := range line[:9] {
		if st := s.Stats(); st.Malformed+st.Expired+st.Skipped+st.Unheard > 0 {
			t.Errorf("stats = %+v, want Malformed, Expired, Skipped and Unheard 0", st)
		}
	}
}

func TestStarLoopStopsAtHopLimit(t *testing.T) {
	ring := make([]*sp.Star, 3)
	urls := make([]string, 3)
	for i := range ring {
		ring[i] = opened(t, sp.NewStar, sp.Config{})
		var err error
		urls[i], err = ring[i].Listen(anyPort)
		must(t, err)
	}
	for i, s := range ring {
		must(t, s.Dial(urls[(i+1)%3]))
	}
	for _, s := range ring {
		must(t, s.WaitConnected(within(t, soon), 2))
	}
	must(t, ring[0].Send([]byte("round")))
	recv(t, ring[1], "round")
	recv(t, ring[2], "round")
	testwait.For(t, "the message expires in both directions", func() bool {
		return ring[0].Stats().Expired+ring[1].Stats().Expired+ring[2].Stats().Expired == 2
	})
}

// A malformed hop header closes the connection. A message with too many hops is dropped.
func TestHopHeaders(t *testing.T) {
	for _, tt := range []struct {
		name  string
		open  func(*testing.T) (receiverEndpoint, uint16)
		limit byte // the lowest hop count that is dropped
	}{
		{"star", func(t *testing.T) (receiverEndpoint, uint16) { return opened(t, sp.NewStar, sp.Config{}), protoStar }, 8},
		{"peer", func(t *testing.T) (receiverEndpoint, uint16) { return opened(t, sp.NewPeer, sp.Config{}), protoPeer }, 9},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, proto := tt.open(t)
			url := join(t, s)
			c := dialRaw(t, url, proto)
			for _, hops := range []byte{0, 1, tt.limit - 1} {
				c.send(frame([]byte{0, 0, 0, hops}, []byte("x")))
				recv(t, s, "x")
			}
			for _, hops := range []byte{tt.limit, 200, 255} {
				c.send(frame([]byte{0, 0, 0, hops}, []byte("far")))
			}
			c.send(frame([]byte{0, 0, 0, 1}))
			recv(t, s, "")
			if st := s.Stats(); st.Expired != 3 || st.Malformed != 0 {
				t.Errorf("stats = %+v, want Expired 3 and Malformed 0", st)
			}
			for i, bad := range []string{"", "\x00", "\x00\x00\x00", "\x01\x00\x00\x00body", "\x00\x00\x01\x00", "\x80\x00\x00\x01"} {
				c := dialRaw(t, url, proto)
				c.send(frame([]byte(bad)))
				_ = c.waitClosed()
				if st := s.Stats(); st.Malformed != uint64(i+1) {
					t.Errorf("%q: stats = %+v, want Malformed %d", bad, st, i+1)
				}
			}
		})
	}
}

type receiverEndpoint interface {
	receiver
	endpoint
}

func TestSendToAllErrors(t *testing.T) {
	cfg := sp.Config{MaxMessage: 1000}
	bus, star, peer := opened(t, sp.NewBus, cfg), opened(t, sp.NewStar, cfg), opened(t, sp.NewPeer, cfg)
	for what, s := range map[string]struct {
		send  func(...[]byte) error
		close func() error
		stats func() sp.Stats
		down  func(context.Context) error
	}{
		"bus":  {bus.Send, bus.Close, bus.Stats, bus.Shutdown},
		"star": {star.Send, star.Close, star.Stats, star.Shutdown},
		"peer": {peer.SendAll, peer.Close, peer.Stats, peer.Shutdown},
	} {
		must(t, s.send([]byte("nobody hears it")))
		if err := s.send(make([]byte, 1001)); !errors.Is(err, sp.ErrTooLarge) || !errors.Is(err, sp.ErrNotSent) {
			t.Errorf("%s: oversized send = %v, want ErrTooLarge and ErrNotSent", what, err)
		}
		if st := s.stats(); st.Unheard != 1 || st.TooLarge != 1 {
			t.Errorf("%s: stats = %+v, want Unheard 1 and TooLarge 1", what, st)
		}
		must(t, s.down(within(t, soon)))
		if err := s.send(nil); !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
			t.Errorf("%s: send after Shutdown = %v, want ErrClosed and ErrNotSent", what, err)
		}
	}
}

package unicast_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A streamPair is two full nodes, a and b, with a simulated link between them.
type streamPair struct {
	*parleytest.Cluster
	t        *testing.T
	cfg      unicast.Config
	a, b     *parley.Node
	received atomic.Int64 // bytes on the topic "sink"
}

func withStreamPair(t *testing.T, link parleytest.Link, cfg unicast.Config, test func(*testing.T, *streamPair)) {
	synctest.Test(t, func(t *testing.T) {
		p := &streamPair{Cluster: parleytest.New(t), t: t, cfg: cfg}
		p.a, p.b = p.start("a"), p.start("b")
		p.Converge()
		p.SetLinks(link)
		test(t, p)
	})
}

func (p *streamPair) start(name string) *parley.Node {
	mux := streaming("echo", echoStream)
	mux.Route("ping", echo)
	mux.RouteStream("sink", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		_, err := io.Copy(p, s.Reader(ctx))
		return err
	}))
	mux.RouteStream("slow", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		msg, err := s.Recv(ctx)
		if err != nil {
			return err
		}
		time.Sleep(3 * time.Second)
		if err := s.Send(ctx, msg); err != nil {
			return err
		}
		return echoStream(ctx, s)
	}))
	return p.Start(parley.Config{Name: name, Handler: mux, Mail: p.cfg, IgnoreSignals: true, Logger: silent})
}

func (p *streamPair) Write(b []byte) (int, error) {
	p.received.Add(int64(len(b)))
	return len(b), nil
}

// open opens a stream from a to b.
func (p *streamPair) open(topic string) *unicast.Stream {
	p.t.Helper()
	s, err := p.a.Mail.Stream(p.t.Context(), "b", topic)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { s.Close() })
	return s
}

// flood writes to a new stream until stop is called.
func (p *streamPair) flood() (s *unicast.Stream, stop func()) {
	s = p.open("sink")
	ctx, cancel := context.WithCancel(p.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for block := make([]byte, 64<<10); s.Send(ctx, block) == nil; {
		}
	}()
	return s, func() {
		cancel()
		<-done
	}
}

// utilization returns the fraction of rate, in bits per second, that is received during the next d.
func (p *streamPair) utilization(rate int64, d time.Duration) float64 {
	before := p.received.Load()
	time.Sleep(d)
	return float64(p.received.Load()-before) * 8 / d.Seconds() / float64(rate)
}

// windowBytes returns the memory used by a node's stream windows.
func windowBytes(n *parley.Node) int64 {
	for _, limit := range n.Limits() {
		if limit.Name == "stream_window_bytes" {
			return limit.Used
		}
	}
	panic("there is no such limit")
}

func roundTripOn(t *testing.T, s *unicast.Stream) time.Duration {
	t.Helper()
	began := time.Now()
	if err := s.Send(t.Context(), []byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Recv(t.Context()); err != nil {
		t.Fatal(err)
	}
	return time.Since(began)
}

var (
	lowBandwidthLink = parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 200_000, Buffer: 2 * time.Second}

	// This link holds 1.5 MB in flight, which is more than the initial windows.
	highLatencyLink = parleytest.Link{RoundTrip: 600 * time.Millisecond, Rate: 20_000_000, Buffer: 100 * time.Millisecond}
)

func TestStreamOnLowBandwidthLinkResendsNothing(t *testing.T) {
	withStreamPair(t, lowBandwidthLink, unicast.Config{}, func(t *testing.T, p *streamPair) {
		const size = 1 << 20
		began, traffic := time.Now(), p.Traffic()
		s := p.open("sink")
		if err := errors.Join(s.Send(t.Context(), make([]byte, size)), s.CloseWrite(t.Context())); err != nil {
			t.Fatal(err)
		}
		bytes := float64(p.Traffic()-traffic) / size
		took := time.Since(began).Seconds() / (size * 8 / float64(lowBandwidthLink.Rate))
		t.Logf("%.2f times the bytes, %.2f times the link's time", bytes, took)
		if resent := p.a.Mail.Stats().Streams.FramesResent; bytes > 1.15 || took > 1.3 || resent > 0 {
			t.Errorf("%d frames were resent; want 0, at most 1.15 times the bytes and at most 1.3 times the time", resent)
		}
	})
}

// Each stream's first frames wait behind those of the others for longer than StreamTimeout.
func TestStreamTimeoutCountsOnlySilence(t *testing.T) {
	link := parleytest.Link{Rate: 200_000, Buffer: 200 * time.Millisecond}
	withStreamPair(t, link, unicast.Config{StreamTimeout: 3 * time.Second}, func(t *testing.T, p *streamPair) {
		p.Stop("b")
		p.cfg.StreamTimeout = time.Hour // so that b sends no liveness probes
		p.b = p.start("b")
		var streams []*unicast.Stream
		for range 8 {
			streams = append(streams, p.open("sink"))
		}
		for _, s := range streams {
			s.Send(t.Context(), make([]byte, 64<<10))
		}
		for _, s := range streams {
			if err := s.CloseWrite(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestStreamWindowsFollowTheLink(t *testing.T) {
	testwait.Heavy(t)
	withStreamPair(t, highLatencyLink, unicast.Config{}, func(t *testing.T, p *streamPair) {
		s, stop := p.flood()
		first := windowBytes(p.b)
		time.Sleep(8 * time.Second)
		if share := p.utilization(highLatencyLink.Rate, 3*time.Second); share < 0.9 {
			t.Errorf("the stream uses %.2f of the link, want at least 0.9", share)
		}
		stop()
		if a, b := windowBytes(p.a), windowBytes(p.b); a <= first || b <= first {
			t.Errorf("got windows of %d and %d bytes, want both above the initial %d", a, b, first)
		}

		// An idle stream releases the memory, and its next burst stays within the smaller window.
		time.Sleep(15 * time.Second)
		if a, b := windowBytes(p.a), windowBytes(p.b); a != first || b != first || friend.Of(p.a.Mail).Budget().Used()+friend.Of(p.b.Mail).Budget().Used() != 0 {
			t.Errorf("got windows of %d and %d bytes, want the initial %d and no budget in use", a, b, first)
		}
		if _, err := s.Writer(t.Context()).Write(make([]byte, 3<<20)); err != nil {
			t.Fatal(err)
		}
		if err := s.CloseWrite(t.Context()); err != nil {
			t.Fatal(err)
		}
		if resent := p.a.Mail.Stats().Streams.FramesResent; resent > 0 {
			t.Errorf("%d frames were resent, want 0", resent)
		}
	})
}

// Frames from the peer cross the frame that relinquishes the grown window, so they still offer the old credit.
func TestStreamIgnoresRelinquishedCredit(t *testing.T) {
	withStreamPair(t, highLatencyLink, unicast.Config{}, func(t *testing.T, p *streamPair) {
		const burst = 12 << 20
		mux := unicast.NewMux()
		mux.RouteStream("stall", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
			_, err := io.CopyN(io.Discard, s.Reader(ctx), burst)
			for err == nil && await.Sleep(ctx, 200*time.Millisecond) {
				err = s.Send(ctx, []byte("report"))
			}
			return err
		}))
		p.Start(parley.Config{Name: "c", Handler: mux, IgnoreSignals: true, Logger: silent})
		s, err := p.a.Mail.Stream(t.Context(), "c", "stall")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		for _, size := range []int{burst, 2 << 20} {
			if _, err := s.Writer(t.Context()).Write(make([]byte, size)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(20 * time.Second)
		}
		if resent := p.a.Mail.Stats().Streams.FramesResent; resent > 0 {
			t.Errorf("%d frames were resent to a peer that does not read, want 0", resent)
		}
	})
}

func TestStreamWindowsKeepTheirLimits(t *testing.T) {
	for name, row := range map[string]struct {
		cfg  unicast.Config
		most int64 // for both windows of a node
	}{
		"StreamWindow": {unicast.Config{StreamWindow: 256 << 10}, 512 << 10},
		"StreamBytes":  {unicast.Config{StreamBytes: 2 << 20, MaxStreams: 8}, 1 << 20},
		"MemoryBytes":  {unicast.Config{MemoryBytes: 256 << 10}, 2<<20 + 256<<10},
	} {
		t.Run(name, func(t *testing.T) {
			withStreamPair(t, highLatencyLink, row.cfg, func(t *testing.T, p *streamPair) {
				_, stop := p.flood()
				defer stop()
				time.Sleep(8 * time.Second)
				if a, b := windowBytes(p.a), windowBytes(p.b); max(a, b) > row.most || p.received.Load() == 0 {
					t.Errorf("got windows of %d and %d bytes with %d received, want at most %d each and some data", a, b, p.received.Load(), row.most)
				}
			})
		})
	}
}

func TestSmallMessagesOvertakeBulkStream(t *testing.T) {
	link := parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 2_000_000, Buffer: 50 * time.Millisecond}
	withStreamPair(t, link, unicast.Config{}, func(t *testing.T, p *streamPair) {
		small := p.open("echo")
		_, stop := p.flood()
		defer stop()
		time.Sleep(2 * time.Second)
		var took []time.Duration
		for range 5 {
			began := time.Now()
			if _, err := p.a.Mail.Request(t.Context(), "b", "ping", nil); err != nil {
				t.Fatal(err)
			}
			took = append(took, time.Since(began), roundTripOn(t, small))
		}
		if slices.Max(took) > 2*(link.RoundTrip+link.Buffer) {
			t.Errorf("requests and messages of another stream took %v, want at most %v each", took, 2*(link.RoundTrip+link.Buffer))
		}
	})
}

func TestStreamFailsWhenPeerIsKilled(t *testing.T) {
	withStreamPair(t, parleytest.Link{}, unicast.Config{}, func(t *testing.T, p *streamPair) {
		idle, busy := p.open("echo"), p.open("echo")
		accepted := openStream(t, p.b.Mail, "a", "echo")
		roundTripOn(t, accepted)
		p.Kill("b")
		began := time.Now()
		busy.Send(t.Context(), []byte("x"))
		for _, s := range []*unicast.Stream{idle, busy} {
			_, err := s.Recv(t.Context())
			wantStreamFailure(t, err, unicast.ErrStreamLost)
		}
		noStreams(t, p.a.Mail)
		if took := time.Since(began); took > 12*time.Second {
			t.Errorf("the streams failed after %v, want within 12s", took)
		}
	})
}

// A peer that is listed as failed may only be partitioned.
func TestStreamOutlivesAFailureThatIsRefuted(t *testing.T) {
	withStreamPair(t, parleytest.Link{}, unicast.Config{}, func(t *testing.T, p *streamPair) {
		s := p.open("echo")
		roundTripOn(t, s)
		p.Cut("b")
		time.Sleep(15 * time.Second)
		if _, err := p.a.Cluster.Lookup("b", unicast.ServiceRep); err == nil {
			t.Fatal("b is still listed")
		}
		p.Heal()
		roundTripOn(t, s)
	})
}

func TestStreamFailsWhenPeerHasRestarted(t *testing.T) {
	withStreamPair(t, parleytest.Link{}, unicast.Config{}, func(t *testing.T, p *streamPair) {
		s := p.open("echo")
		p.Kill("b")
		p.start("b")
		began := time.Now()
		_, err := s.Recv(t.Context())
		wantStreamFailure(t, err, unicast.ErrStreamLost)
		if time.Since(began) > time.Second {
			t.Errorf("the stream failed after %v, want within 1s", time.Since(began))
		}
	})
}

func TestRestartedOpenerGetsStreams(t *testing.T) {
	const ofPeer = 4
	withStreamPair(t, parleytest.Link{}, unicast.Config{MaxStreams: 8 * ofPeer}, func(t *testing.T, p *streamPair) {
		for range ofPeer {
			p.open("slow").Send(t.Context(), nil) // its handler outlasts the stream
		}
		time.Sleep(100 * time.Millisecond)
		p.Kill("a")
		p.a = p.start("a")
		for range ofPeer {
			roundTripOn(t, p.open("echo"))
		}
	})
}

func TestIdleStreamsDoNotDelayShutdown(t *testing.T) {
	for _, side := range []string{"opener", "handler"} {
		t.Run(side, func(t *testing.T) {
			withStreamPair(t, parleytest.Link{}, unicast.Config{}, func(t *testing.T, p *streamPair) {
				unused, used, asking := p.open("echo"), p.open("echo"), p.open("slow")
				roundTripOn(t, used)
				asking.Send(t.Context(), []byte("question"))
				answered := make(chan error, 1)
				go func() {
					_, err := asking.Recv(t.Context())
					answered <- err
				}()

				node, want := p.a, unicast.ErrClosed
				if side == "handler" {
					node, want = p.b, unicast.ErrClosing
				}
				began := time.Now()
				if err := node.Shutdown(context.Background()); err != nil || time.Since(began) > 6*time.Second {
					t.Errorf("Shutdown took %v and returned %v, want nil within 6s", time.Since(began), err)
				}
				if err := <-answered; err != nil {
					t.Errorf("the pending answer failed: %v", err)
				}
				for _, s := range []*unicast.Stream{unused, used, asking} {
					_, err := s.Recv(t.Context())
					wantStreamFailure(t, err, want)
				}
			})
		})
	}
}

func TestShutdownWaitsUntilThePeerHasRead(t *testing.T) {
	withStreamPair(t, parleytest.Link{}, unicast.Config{}, func(t *testing.T, p *streamPair) {
		s := p.open("echo")
		s.Send(t.Context(), []byte("x"))
		down := make(chan error)
		go func() { down <- p.b.Shutdown(context.Background()) }()
		time.Sleep(20 * time.Second)
		if _, err := s.Recv(t.Context()); err != nil {
			t.Error(err)
		}
		if err := <-down; err != nil {
			t.Error(err)
		}
	})
}

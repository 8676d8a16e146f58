//go:build integration

package wan

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

const pipedTopic = "$test"

// pipelineTo returns a pipeline from a to b. On b, handle serves its requests.
func pipelineTo(t *testing.T, a, b *parley.Node, handle func(context.Context, string, []byte) ([]byte, error)) wiring.Pipeline {
	t.Helper()
	must(t, friend.Of(b.Mail).Reserve(pipedTopic, handle))
	p, err := friend.Of(a.Mail).Pipeline(t.Context(), b.Name(), pipedTopic)
	must(t, err)
	t.Cleanup(p.Close)
	return p
}

// pump sends numbered batches until size bytes have been answered, and checks the order of the replies.
func pump(t *testing.T, p wiring.Pipeline, size int) {
	t.Helper()
	var sent, answered uint64
	for size > 0 || p.InFlight() > 0 {
		if size > 0 && p.HasRoom() {
			batch := make([]byte, p.BatchSize())
			binary.BigEndian.PutUint64(batch, sent)
			must(t, p.Send(t.Context(), batch))
			sent++
			size -= len(batch)
			continue
		}
		reply, err := p.Receive()
		must(t, err)
		if got := binary.BigEndian.Uint64(reply); got != answered {
			t.Fatalf("reply %d belongs to request %d", answered, got)
		}
		answered++
	}
}

func numberOf(_ context.Context, _ string, body []byte) ([]byte, error) { return body[:8], nil }

func TestPipelineSaturatesHighLatencyLink(t *testing.T) {
	for name, link := range map[string]parleytest.Link{
		"far":   {Rate: 20 * mbit, RoundTrip: 120 * time.Millisecond, Buffer: 50 * time.Millisecond},
		"lossy": {Rate: 20 * mbit, RoundTrip: 30 * time.Millisecond, Loss: 0.01, Buffer: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, b := w.node("a", nil), w.node("b", nil)
				w.SetLinks(link)
				p := pipelineTo(t, a, b, numberOf)
				pump(t, p, 1<<20)
				const size = 8 << 20
				if took, tcp := timed(func() { pump(t, p, size) }), tcpTime(link, size); took > tcp*10/9 {
					t.Errorf("the transfer took %v, want close to TCP's %v", took, tcp)
				}
			})
		})
	}
}

func TestRelayReachesLinkBandwidth(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.node("a", nil), w.node("b", nil)
		w.node("relay", nil)
		link := parleytest.Link{Rate: 40 * mbit, RoundTrip: 100 * time.Millisecond, Buffer: 50 * time.Millisecond}
		w.SetLink("a", "relay", link)
		w.CutLink("a", "b")
		p := pipelineTo(t, a, b, numberOf)
		pump(t, p, 2<<20)
		const size = 8 << 20
		if took, tcp := timed(func() { pump(t, p, size) }), tcpTime(link, size); took > tcp*10/8 || a.Mail.Stats().Relay.Sent == 0 {
			t.Errorf("the transfer took %v, want close to TCP's %v, through the relay: %+v", took, tcp, a.Mail.Stats().Relay)
		}
	})
}

func TestPipelineSendsOnceOnLowBandwidthLink(t *testing.T) {
	onSlowLinks(t, func(t *testing.T, w *world, link parleytest.Link) {
		a, b := w.node("a", nil), w.node("b", nil)
		w.SetLinks(link)
		p := pipelineTo(t, a, b, numberOf)
		const size = 2 << 20
		before := w.Traffic()
		took := timed(func() { pump(t, p, size) })
		if tcp, bytes := tcpTime(link, size), w.Traffic()-before; took > tcp*13/10 || bytes > size*115/100 {
			t.Errorf("sent %d bytes in %v, want close to TCP's %d bytes in %v", bytes, took, size, tcp)
		}
	})
}

func TestPipelineStaysBrokenAfterALoss(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.node("a", nil), w.node("b", nil)
		var arrived atomic.Int32
		p := pipelineTo(t, a, b, func(context.Context, string, []byte) ([]byte, error) {
			arrived.Add(1)
			return nil, nil
		})
		w.Cut("b")
		must(t, p.Send(t.Context(), nil))
		<-p.Ready()
		w.Heal()
		w.Converge()
		// A later request must not arrive without the first.
		wantOutcome(t, p.Send(t.Context(), nil), unicast.NotDelivered)
		_, err := p.Receive()
		wantOutcome(t, err, unicast.Unknown)
		time.Sleep(time.Minute)
		if arrived.Load() > 1 {
			t.Errorf("%d requests arrived, want at most 1", arrived.Load())
		}
	})
}

func TestClosingPipelineCancelsItsHandlers(t *testing.T) {
	for _, receiver := range []string{"a", "b"} {
		t.Run("to "+receiver, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := map[string]*parley.Node{"a": w.node("a", nil), "b": w.node("b", nil)}
				ended := make(chan time.Time)
				p := pipelineTo(t, nodes["a"], nodes[receiver], func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
					<-ctx.Done()
					ended <- time.Now()
					return nil, ctx.Err()
				})
				must(t, p.Send(t.Context(), make([]byte, 100<<10)))
				time.Sleep(2 * time.Minute) // no timeout cancels the handler
				closed := time.Now()
				p.Close()
				if after := (<-ended).Sub(closed); after < 0 || after > time.Second {
					t.Errorf("the handler returned %v after Close, want within a second", after)
				}
			})
		})
	}
}

func TestSendAloneFailsWithContextOrPeer(t *testing.T) {
	// stuck returns a pipeline whose handler blocks unless the body is empty.
	stuck := func(t *testing.T, w *world) (p wiring.Pipeline, running *atomic.Int32) {
		a, b := w.node("a", nil), w.node("b", nil)
		running = new(atomic.Int32)
		p = pipelineTo(t, a, b, func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			running.Add(1)
			defer running.Add(-1)
			if len(body) > 0 {
				<-ctx.Done()
			}
			return []byte("done"), nil
		})
		for range 3 { // after the first call, the caller reads its reply itself
			must(t, p.SendAlone(t.Context(), nil))
			if reply, err := p.Receive(); err != nil || string(reply) != "done" {
				t.Fatalf("got %q, %v; want done", reply, err)
			}
		}
		return p, running
	}
	t.Run("ends with its context", func(t *testing.T) {
		simulate(t, func(t *testing.T, w *world) {
			p, running := stuck(t, w)
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(2*time.Minute, cancel) // no timeout cancels the request
			must(t, p.SendAlone(ctx, []byte("wait")))
			_, err := p.Receive()
			wantOutcome(t, err, unicast.Unknown)
			time.Sleep(time.Second)
			if running.Load() != 0 {
				t.Error("the handler still runs")
			}
		})
	})
	t.Run("ends with its peer", func(t *testing.T) {
		simulate(t, func(t *testing.T, w *world) {
			p, _ := stuck(t, w)
			time.AfterFunc(time.Second, func() { w.Cut("b") })
			must(t, p.SendAlone(t.Context(), []byte("wait")))
			_, err := p.Receive()
			wantOutcome(t, err, unicast.Unknown)
			wantOutcome(t, p.SendAlone(t.Context(), nil), unicast.NotDelivered)
		})
	})
}

//go:build integration

package wan

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestDistantNodeJoinsWithDefaultProfile(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.node("a", acknowledge)
		w.SetLinks(parleytest.Link{RoundTrip: 2 * time.Second})
		b := w.node("b", nil)
		w.wantNoFailure(a, b)
		must(t, b.Mail.Send(t.Context(), "a", "", nil))
		time.Sleep(time.Minute)
		must(t, a.Cluster.ProbeUDP(t.Context(), "b"))
		if got := a.Cluster.RoundTrips()["b"].Median; got.Round(100*time.Millisecond) != 2*time.Second {
			t.Errorf("the probes took %v, want 2 s", got)
		}
	})
}

// A probe over TCP costs a TLS handshake, which occupies the slowest link for a quarter of a second.
func TestProbesOfDistantNodeNeedNoConnections(t *testing.T) {
	idleTraffic := func(roundTrip time.Duration) (bytes int) {
		simulate(t, func(_ *testing.T, w *world) {
			w.node("a", nil)
			w.node("b", nil)
			w.SetLinks(parleytest.Link{RoundTrip: roundTrip})
			time.Sleep(40 * time.Second) // until the state exchanges that follow the join have finished
			bytes = -w.Traffic()
			time.Sleep(time.Minute)
			bytes += w.Traffic()
		})
		return bytes
	}
	const dialBacks = 20_000 // tolerance in bytes for dial-back checks, which may fall into only one of the measured minutes
	if near, far := idleTraffic(0), idleTraffic(1500*time.Millisecond); far > near+dialBacks {
		t.Errorf("idle nodes send %d bytes a minute if they are far apart, and %d if they are near", far, near)
	}
}

func TestSilentPeerIsNoticed(t *testing.T) {
	for roundTrip, within := range map[time.Duration]time.Duration{
		120 * time.Millisecond:  6500 * time.Millisecond, // three heartbeats, as on loopback
		1500 * time.Millisecond: 14 * time.Second,
	} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, _ := w.node("a", nil), w.node("b", acknowledge)
				w.SetLinks(parleytest.Link{RoundTrip: roundTrip, Rate: mbit})
				must(t, a.Mail.Send(t.Context(), "b", "", nil))
				time.Sleep(5 * time.Second)
				w.Cut("b")
				time.Sleep(within)
				if s := a.Mail.Stats(); s.Connections > 0 {
					t.Errorf("%d connections are still open, want none", s.Connections)
				}
				time.Sleep(within + 10*time.Second)
				if m, _ := a.Cluster.Member("b"); m.Status != cluster.Failed {
					t.Errorf("b is %v, want failed", m.Status)
				}
			})
		})
	}
}

func TestObserverLeavesImmediately(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.node("a", acknowledge)
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		cfg := w.secured(parley.Config{Name: "visitor"})
		cfg.Cluster.Observer = true
		visitor := w.Start(cfg)
		must(t, visitor.Mail.Send(t.Context(), "a", "", nil))
		if took := timed(func() { w.Stop("visitor") }); took > 0 {
			t.Errorf("the shutdown took %v, want no delay", took)
		}
	})
}

// On a high-latency link, the dialer sends its first call before it knows whether the peer accepts its certificate.
func TestRejectedFirstCallIsNotDelivered(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.node("a", nil), w.node("b", acknowledge)
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		id := b.Cluster.Identity()
		must(t, os.WriteFile(filepath.Join(id.Dir(), pki.FileRevoked), []byte("node:a\n"), 0o600))
		_, err := id.Reload()
		must(t, err)
		wantOutcome(t, a.Mail.Send(t.Context(), "b", "", nil), unicast.NotDelivered)
		if n := a.Mail.Stats().Dials; n > 20 {
			t.Errorf("got %d dials, want at most 20", n)
		}
	})
}

func TestDistantMembersSuspectNoNode(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var log syncBuffer
		for _, name := range []string{"a", "b", "c", "d"} {
			w.Start(w.secured(parley.Config{Name: name, Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))}))
		}
		w.SetLinks(parleytest.Link{RoundTrip: 1500 * time.Millisecond})
		time.Sleep(30 * time.Second) // until each node has measured its round trips to all others
		log.take()
		time.Sleep(time.Minute)
		for line := range strings.Lines(log.take()) {
			if strings.Contains(line, "Suspect") || strings.Contains(line, "level=WARN") {
				t.Error(line)
			}
		}
	})
}

type syncBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

func (b *syncBuffer) take() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	text := string(b.text)
	b.text = nil
	return text
}

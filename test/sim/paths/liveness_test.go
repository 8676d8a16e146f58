package paths

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// relayedPair starts two members that reach each other only through a third.
func relayedPair(w *world) (a, b, relay *node) {
	relay = w.Start("relay", w.Server())
	a = w.Start("a", w.Server())
	b = w.Start("b", w.Server())
	w.Settle()
	cut(w, a, b)
	w.Must(a.Reaches(b))
	wantWay(w.T, a, b, underlay.WayRelayed)
	return a, b, relay
}

// A full link makes probes and objections late now and then. Here they are lost, so memberlist always gives up.
func TestRelayedMemberThatIsHeardStaysListed(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		a, b, relay := relayedPair(w)
		relay.Host.Firewall(func(_ uint16, udp bool) bool { return !udp })
		for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(100 * time.Millisecond) {
			w.Must(a.Reaches(b))
			if !b.Lists(a) {
				t.Fatalf("b lists its caller as failed after %v", time.Since(begun))
			}
		}
	})
}

func TestBytesFromBeforeASuspicionDelayNoFailure(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		a, b, _ := relayedPair(w)
		a.Host.Power(false)
		w.Within(12*time.Second, "the failure of a", func() bool { return !b.Lists(a) })
	})
}

// A slow reader finds bytes in the kernel long after their sender has died.
func TestBytesAloneKeepNoMemberListed(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		a, b, _ := relayedPair(w)
		underlay.PathsOf(underlay.RouterOf(b.Cluster)).AddHearing(func(string, uint64) time.Time { return time.Now() })
		a.Host.Power(false)
		w.Within(25*time.Second, "the failure of a", func() bool { return !b.Lists(a) })
	})
}

//go:build integration

package paths

import (
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// relayedPair starts two members that reach each other only through a third.
func relayedPair(w *world) (a, b, relay *node) {
	relay = w.Start("relay", w.Server())
	a = w.Start("a", w.Server())
	b = w.Start("b", w.Server())
	w.Settle()
	cut(w, a, b)
	return a, b, relay
}

// converse opens a connection. Each call of exchange sends one byte in each direction.
func converse(w *world, from, to *node) (exchange func()) {
	ln, err := to.Listen("talk")
	w.Must(err)
	defer ln.Close()
	out, err := from.Dial(w.T.Context(), to.Name(), "talk")
	w.Must(err)
	w.T.Cleanup(func() { _ = out.Close() })
	in, err := ln.Accept()
	w.Must(err)
	w.T.Cleanup(func() { _ = in.Close() })
	pass := func(writer, reader net.Conn) {
		_, err := writer.Write([]byte{1})
		w.Must(err)
		_, err = reader.Read(make([]byte, 1))
		w.Must(err)
	}
	return func() {
		pass(out, in)
		pass(in, out)
	}
}

// A saturated link sometimes delays probes and refutations. This test drops them all, so memberlist always declares a
// failure, which application traffic must override.
func TestRelayedMemberWithTrafficStaysAlive(t *testing.T) {
	call := func(w *world, from, to *node) func() {
		return func() { w.Must(from.Reaches(to)) }
	}
	for name, begin := range map[string]func(*world, *node, *node) func(){"calls": call, "connection": converse} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				a, b, relay := relayedPair(w)
				exchange := begin(w, a, b)
				relay.Host.Firewall(func(_ uint16, udp bool) bool { return !udp })
				for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(100 * time.Millisecond) {
					exchange()
					if !a.Lists(b) || !b.Lists(a) {
						t.Fatalf("after %v, a lists b: %v; b lists a: %v", time.Since(begun), a.Lists(b), b.Lists(a))
					}
				}
			})
		})
	}
}

func TestEarlierTrafficDoesNotDelayFailureDetection(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		a, b, _ := relayedPair(w)
		w.Must(a.Reaches(b))
		a.Host.Power(false)
		w.Within(12*time.Second, "the failure of a", func() bool { return !b.Lists(a) })
	})
}

// A slow reader can find data in the kernel's buffer long after the sender has died, so data alone must not prove
// liveness.
func TestReceivedDataAloneDoesNotKeepAMemberAlive(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		a, b, _ := relayedPair(w)
		friend.Of(b.Cluster).Router().AddActivitySource(func(string, uint64) time.Time { return time.Now() })
		a.Host.Power(false)
		w.Within(25*time.Second, "the failure of a", func() bool { return !b.Lists(a) })
	})
}

// A member that saturates its uplink loses many packets. Members that receive none of its application data have only
// its gossip as evidence that it is alive.
func TestMemberOnLossyLinkStaysListed(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		hub := w.Start("hub", w.Server())
		edge := w.Start("edge", w.Server())
		w.Settle()
		time.Sleep(3 * time.Minute) // let idle connections close
		// For 12 s, every probe is lost, and only the member's own packets get through.
		time.AfterFunc(12*time.Second, w.Net.Add(simnet.Fault{HitsHosts: func(_, to *simnet.Host) bool { return to == edge.Host }, Cut: true}))
		for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(100 * time.Millisecond) {
			if !hub.Lists(edge) {
				t.Fatalf("the member is listed as failed after %v", time.Since(begun))
			}
		}
	})
}

func TestGossipAloneDoesNotKeepAMemberAlive(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		hub := w.Start("hub", w.Server())
		deaf := w.Start("deaf", w.Server())
		w.Settle()
		w.Net.Add(simnet.Fault{HitsHosts: func(_, to *simnet.Host) bool { return to == deaf.Host }, Cut: true})
		w.Within(45*time.Second, "the failure of a member that only sends", func() bool { return !hub.Lists(deaf) })
	})
}

//go:build integration

package paths

import (
	"errors"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// hold opens a connection. The returned function sends a byte on it and closes it.
func hold(w *world, from, to *node) (use func() error) {
	w.T.Helper()
	ln, err := to.Listen("held")
	w.Must(err)
	defer ln.Close()
	out, err := from.Dial(w.T.Context(), to.Name(), "held")
	w.Must(err)
	in, err := ln.Accept()
	w.Must(err)
	return func() error {
		defer out.Close()
		defer in.Close()
		if _, err := out.Write([]byte{1}); err != nil {
			return err
		}
		_ = in.SetReadDeadline(time.Now().Add(time.Second))
		_, err := in.Read(make([]byte, 1))
		return err
	}
}

func TestConnectionsWithinASiteSurviveANewPublicAddress(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := neighbors(w, "192.168.1.11/24")
		a.Site.Forward(cluster.DefaultPort, netip.MustParseAddrPort("192.168.1.2:7946"))
		member := w.Start("member", internet.At(a.Site, "192.168.1.2/24"))
		w.Settle()
		w.WantAllReached()
		held := map[string]func() error{
			"between leaves": hold(w, a, b),
			"to a member":    hold(w, a, member),
			"from a member":  hold(w, member, a),
		}
		a.Site.Renumber(w.NewPublic())
		time.Sleep(time.Minute)
		for name, use := range held {
			if err := use(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		w.WantAllReached()
	})
}

func TestHomeInAnotherAddressFamilyIsNotALeafMove(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		home := w.Start("home", w.Server("2001:db8::1/128"))
		other := w.Start("other", w.Server())
		w.Seeds = []string{"[2001:db8::1]:7946"}
		leaf := w.Start("leaf", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24", "2001:db8:1::5/64"))
		w.Settle()
		use := hold(w, leaf, other)
		w.Must(home.Close())
		home.Process.Kill()
		time.Sleep(3 * time.Second) // so that the leaf learns of the restart before it retries its seed
		w.Seeds = []string{other.Public.String()}
		w.Start("home", home.Machine)
		w.Settle()
		w.Must(use())
	})
}

func TestPunchedConnectionEndsWithThePeersAddress(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATDrops, simnet.NATDrops)
		ln, err := b.Listen("mute")
		w.Must(err)
		defer ln.Close()
		conn, err := a.Dial(t.Context(), "b", "mute")
		w.Must(err)
		defer conn.Close()
		b.Site.Renumber(w.NewPublic())
		w.Must(conn.SetReadDeadline(time.Now().Add(8 * time.Second)))
		if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("the read is still blocked after the peer's address changed")
		}
	})
}

func TestHolePunchingIsRetriedSoonAfterAMove(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATDrops, simnet.NATRandom)
		for range 18 {
			w.Must(a.Reaches(b))
			time.Sleep(5 * time.Second)
		}
		b.Host.MoveTo(w.Site(simnet.NATDrops), internet.Prefixes("192.168.1.11/24")...)
		w.Within(15*time.Second, "a direct connection", func() bool {
			return a.Reaches(b) == nil && a.WayTo(b).Kind == underlay.RoutePunched
		})
	})
}

//go:build integration && linux

package netns

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// wantBypass checks that a file between two peers avoids the uplink of s. On a busy machine the first connection may
// time out waiting for a direct path, so untimed runs accept a later file.
func wantBypass(s *station, from, to *peer) {
	t := s.net.t
	t.Helper()
	what := fmt.Sprintf("a file from %s to %s bypasses %s", from.Name, to.Name, s.name)
	testwait.For(t, what, harness.Paced(func() bool {
		carried := s.carries(from, to)
		if carried && testwait.Timed() {
			t.Fatalf("%s relayed the first file from %s to %s", s.name, from.Name, to.Name)
		}
		return !carried
	}))
}

// leavesOfOneServer starts a server and one leaf on each of two stations.
func (w *internet) leavesOfOneServer(left, right *station) (server, a, b *peer) {
	w.t.Helper()
	server = w.public("server").start()
	a, b = left.start("--join", server.Addr, "--leaf=on"), right.start("--join", server.Addr, "--leaf=on")
	meet(server, a, b)
	return server, a, b
}

// Two leaves connect directly through their NAT routers.
func TestHolePunching(t *testing.T) {
	t.Parallel()
	w := newQuickInternet(t, 5)
	left, _ := w.laptop("a")
	right, _ := w.laptop("b")
	server, a, b := w.leavesOfOneServer(left, right)
	wantBypass(server.at, a, b)
	wantBypass(server.at, b, a)
}

// The link delay makes the two SYNs cross in flight.
func TestHolePunchingByRouterType(t *testing.T) {
	t.Parallel()
	for name, rules := range map[string][2]string{
		"both drop":           {natDrops, natDrops},
		"both reject":         {natRejects, natRejects},
		"accepts and rejects": {natAccepts, natRejects},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newInternet(t, 5)
			left, leftRouter := w.laptop("a")
			right, rightRouter := w.laptop("b")
			leftRouter.iptables("%s", rules[0])
			rightRouter.iptables("%s", rules[1])
			w.delay(20*time.Millisecond, leftRouter.station, rightRouter.station)
			server, a, b := w.leavesOfOneServer(left, right)
			wantBypass(server.at, a, b)
			wantBypass(server.at, b, a)
		})
	}
}

// Hole punching fails with a router that randomizes ports. The nearer home relays, although the other one is the
// seed.
func TestRandomPortsTakeTheNearHome(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 6)
	left, router := w.laptop("a")
	right, _ := w.laptop("b")
	router.iptables(natRandom)
	far := w.public("far").start()
	w.delay(200*time.Millisecond, far.at)
	near := w.public("near").start("--join", far.Addr)
	b := right.start("--join", far.Addr)
	for range 6 { // a random choice would pass once in 64 runs
		a := left.start("--join", far.Addr, "--leaf=on")
		meet(far, near, a, b)
		near.mustEcho("a", "hello")
		far.mustEcho("a", "hello")
		if !near.at.carries(a, b) {
			t.Fatal("the file did not go through the near home")
		}
		a.Parley("leave").End(0)
		a.End(0)
	}
}

// Two leaves on one switch communicate without using their uplink, even after it fails.
func TestLeavesOnOneSwitch(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	house := w.natSite("house", "192.168.1")
	server, a, b := w.leavesOfOneServer(house.add("a", 10), house.add("b", 11))
	wantBypass(house.station, a, b)

	w.router.iptables("-A FORWARD -j DROP")
	a.WaitStatus("failed", server.Name)
	b.WaitStatus("failed", server.Name)
	allAnswer(a, b)
	b.mustCopy(a)
}

// The only home dies during a direct transfer that lasts longer than failure detection.
func TestDirectFileOutlastsTheHome(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 5)
	left, router := w.laptop("a")
	right, _ := w.laptop("b")
	server, a, b := w.leavesOfOneServer(left, right)
	wantBypass(server.at, a, b)

	const seconds = 30
	router.throttle(fileSize / seconds)
	files := filepath.Join(b.dir, "files")
	before := bytesBelow(files)
	a.mustCopyWhile(b, func(cp *harness.Process) {
		cp.Until("a part of the file has arrived", func() bool { return bytesBelow(files)-before > fileSize/seconds })
		server.Kill()
		cp.Until("the sender has lost its home", harness.Paced(func() bool { return a.Members()["server"].Status == "failed" }))
	})
}

//go:build integration

package chaos_test

import (
	"sync"
	"testing"

	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

// Connections between two nodes break constantly. With generous timeouts, every call is answered and every message is
// handled exactly once.
func TestUnicastIsAnswered(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	w := newRegistry(func(node, service, hostport string) string {
		return r.listen(node+" "+service, chaos.Config{Target: hostport, Plan: chaos.Rough(), Buffer: socketBuffer}).Addr()
	})
	a := newMailNode(r, w, "a", "b", history.AnyOrder, 8, 0, unicast.Config{})
	b := newMailNode(r, w, "b", "a", history.AnyOrder, 8, 0, unicast.Config{InFlight: 4})
	a.shortOneIn, b.shortOneIn = [2]int{}, [2]int{} // no short deadlines, so every failure is a violation
	var wg sync.WaitGroup
	a.work(&wg, "b", r.over)
	b.work(&wg, "a", r.over)
	resent := func() bool { return a.m.Stats().Send.Resent > 0 }
	r.watch(floor{cuts: 5, resets: 5, halfCloses: 5, blackHoles: 2, handled: 200, also: resent})
	wg.Wait()
	r.h.Settle()
	tally := a.callTally().Add(b.callTally())
	if tally.OK+tally.Failed != tally.Sent || tally.Handled != tally.Sent || tally.Repeated != 0 {
		t.Errorf("calls: %v; want each answered and handled once", tally)
	}
	again := uint64(0)
	for _, n := range []*mailNode{a, b} {
		st := n.m.Stats()
		again += st.Send.Resent + st.Request.Resent
		if st.Send.Forgotten+st.Request.Forgotten > 0 {
			t.Errorf("%s forgot the outcome of messages: %+v", n.name, st)
		}
	}
	t.Logf("%d messages were sent again", again)
	r.report()
}

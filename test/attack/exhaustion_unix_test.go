//go:build integration && unix

package attack

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A target that runs out of file descriptors keeps serving its connections, does not spin, and accepts again once
// descriptors are free.
func TestNoDescriptorsLeft(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const free, strangers = 64, 120
	to := newTarget(t, targetSpec{FreeFiles: free})
	honest := newAsker(t, to)
	honest.baseline()
	base := to.settle()

	var conns []*rawConn
	for range strangers { // connections that are not accepted wait in the listen backlog
		c := connect(t, to, address(0))
		c.send(greeting(protoReq))
		conns = append(conns, c)
	}
	var r report
	to.eventually("Accept fails and the earlier connections are established", func() bool {
		r = to.look()
		return r.Lines["sp: cannot accept connections"] > 0 && r.Stats.Pipes >= free/2
	}, func() any { return r })
	if r.Files > base.Files+free {
		t.Errorf("stats %+v: got %d descriptors, want at most %d", r.Stats, r.Files, base.Files+free)
	}
	honest.check("without descriptors")

	// A busy loop would use CPU time for the whole interval. Stop the honest peer so that the target has no other
	// work.
	honest.quit()
	before := to.look()
	const exhausted = time.Second
	time.Sleep(exhausted) // measurement interval
	r = to.look()
	if spent := r.CPU - before.CPU; spent > exhausted/5 {
		t.Errorf("the idle target used %v of CPU time in %v", spent, r.Age-before.Age)
	} else {
		t.Logf("%v of CPU time in %v", spent, r.Age-before.Age)
	}
	if !conns[0].readGreeting() || !conns[0].answered(1) {
		t.Error("the first connection is no longer served")
	}

	for _, c := range conns[:len(conns)-1] {
		_ = c.Close()
	}
	last := conns[len(conns)-1]
	if !last.readGreeting() || !last.answered(2) {
		t.Error("the last connection is not served although descriptors are free")
	}
	newAsker(t, to).baseline()
	r = to.look()
	to.checkLogRate(r)
	_ = last.Close()
	to.eventually("resource usage returns to the baseline", func() bool {
		r = to.settle()
		return r.Stats.Pending == 0 && r.Stats.Pipes <= base.Stats.Pipes && r.Files <= base.Files && r.Goroutines <= base.Goroutines
	}, func() any { return []report{base, r} })
}

//go:build integration && linux

package netns

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// This test repeatedly cuts the link or suspends the peer for random durations while messages are sent. It runs
// PARLEY_TEST_COUNT cycles and logs how long after each fault the pending message was answered.
func TestLinkCycles(t *testing.T) {
	cycles := testwait.Count(0)
	if cycles == 0 {
		t.Skip("set PARLEY_TEST_COUNT to the number of cycles, which take about ten seconds each")
	}
	agents := cluster(t, newNetwork(t, 2), "0.0.0.0:7946")
	one, two := agents[0], agents[1]
	faults := []struct {
		name       string
		most       time.Duration // longest duration; gossip still lists both nodes as alive
		begin, end func()
	}{
		{"cut", 14 * time.Second,
			func() { one.drop(t, two.host, false); two.drop(t, one.host, false) },
			func() { one.heal(t); two.heal(t) }},
		{"cut one way", 14 * time.Second,
			func() { one.drop(t, two.host, false) },
			func() { one.heal(t) }},
		{"stopped", time.Second,
			func() { two.Signal(syscall.SIGSTOP) },
			func() { two.Signal(syscall.SIGCONT) }},
	}
	took := make(map[string][]time.Duration)
	sent, pushed := 0, 0
	push := func() {
		t.Helper()
		pushed++
		if _, _, code := one.Run("push", "node2", fmt.Sprintf("push-%d;", pushed), "--timeout", "1s"); code != 0 {
			pushed-- // it was not accepted
		}
	}
	random := testwait.Rand(t.Name())
	for i := range cycles {
		f := faults[i%len(faults)]
		sent++
		one.mustSend(t, two, fmt.Sprintf("calm-%d;", sent))
		push()
		f.begin()
		begun := time.Now()
		answered := make(chan int, 1)
		go func() {
			_, _, code := one.Run("send", "node2", fmt.Sprintf("rough-%d;", sent), "--timeout", "50s")
			answered <- code
		}()
		time.Sleep(time.Second/2 + time.Duration(random.Int64N(int64(f.most))))
		push()
		lasted := time.Since(begun)
		f.end()
		healed := time.Now()
		if code := <-answered; code != 0 {
			t.Fatalf("%s for %v: send exited with %d, want 0", f.name, lasted, code)
		}
		after := time.Since(healed)
		took[f.name] = append(took[f.name], after)
		push()
		t.Logf("%d: %s for %v, answered %v later", i+1, f.name, lasted.Round(time.Millisecond), after.Round(time.Millisecond))
		if n := strings.Count(two.inbox.Out(), fmt.Sprintf("rough-%d;", sent)); n != 1 {
			t.Errorf("%s: the message arrived %d times, want 1", f.name, n)
		}
	}
	for name, all := range took {
		slices.Sort(all)
		t.Logf("%-12s %3d cycles, answered after %v (median), %v (longest)", name, len(all), all[len(all)/2].Round(time.Millisecond), all[len(all)-1].Round(time.Millisecond))
		if longest := all[len(all)-1]; testwait.Timed() && longest > 3*time.Second {
			t.Errorf("%s: %v until a message was answered, want 3s at most", name, longest)
		}
	}
	testwait.For(t, "the last push arrives", func() bool { return strings.Contains(two.inbox.Out(), fmt.Sprintf("push-%d;", pushed)) })
	last, got := 0, 0
	for line := range strings.Lines(two.inbox.Out()) {
		_, rest, ok := strings.Cut(line, "push-")
		if !ok {
			continue
		}
		n, _ := strconv.Atoi(rest[:strings.IndexByte(rest, ';')])
		if n <= last {
			t.Errorf("push %d came after %d", n, last)
		}
		last, got = n, got+1
	}
	t.Logf("%d of %d pushes arrived, in their order", got, pushed)
}

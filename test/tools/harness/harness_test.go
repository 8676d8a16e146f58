//go:build integration

package harness

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

// A cluster comes up, and what is not so is seen as not so.
func TestHarness(t *testing.T) {
	Simulate(t, func(t *testing.T) {
		nodes := Start(t, 3, Options{})
		if got := differences(nodes); got != nil {
			t.Fatalf("converged, but %q", got)
		}
		if got := differences([]*Node{nodes[0], nodes[2]}); len(got) == 0 {
			t.Error("a member too many is not noticed")
		}
		nodes[1].Kill()
		again := nodes[1].Restart()
		if got := strings.Join(differences([]*Node{nodes[0], again, nodes[2]}), "\n"); !strings.Contains(got, "node2") && got != "" {
			t.Errorf("differences %q do not tell of node2", got)
		}
		WaitConverged(t, nodes[0], again, nodes[2])
		again.Leave()
		WaitStatus(t, nodes[2], "node2", cluster.Left)
		if log := again.log.String(); !strings.Contains(log, "node=node2") {
			t.Errorf("its log:\n%s", log)
		}
	})
}

// recorder is a test that fails by panicking.
type recorder struct {
	testing.TB
	text string
}

func (r *recorder) Helper() {}
func (r *recorder) Fatalf(format string, args ...any) {
	r.text = fmt.Sprintf(format, args...)
	panic(r.text)
}

func TestLogIsBounded(t *testing.T) {
	l := NewLog(t, "node1")
	for i := range 10_000 {
		l.Info("a line that is about as long as lines are", "i", i)
	}
	s := l.String()
	if len(s) > maxLog+100 || !strings.HasPrefix(s, "(earlier lines dropped)\ntime=") || !strings.Contains(s, "i=9999") {
		t.Errorf("%d bytes, from %.60q", len(s), s)
	}
}

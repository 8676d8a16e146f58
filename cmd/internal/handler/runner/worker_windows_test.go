package runner

import (
	"bufio"
	"fmt"
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const playWorker = "PARLEY_CHILD_PLAY_WORKER"

// With playWorker set, the test binary is a worker that echoes one message and ends.
func init() {
	if os.Getenv(playWorker) == "" {
		return
	}
	line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
	fmt.Print(line)
	os.Exit(0)
}

func TestWorkerIsSeenToRead(t *testing.T) {
	t.Setenv(playWorker, "1")
	a := newTestAgent()
	r := a.serve(t, Spec{Command: workers(`"`+os.Args[0]+`"`, 1)}, nil)
	testwait.For(t, "it is ready without a message", func() bool { return r.State().Ready == 1 })
	for range 3 {
		if reply, err := a.request(t.Context(), "x"); reply != "x" {
			t.Errorf("got %q, %v; want x", reply, err)
		}
	}
}

func TestWorkerThatNeverReadsIsDown(t *testing.T) {
	r := newTestAgent().serve(t, Spec{Command: workers("exit 3", 1)}, nil)
	testwait.For(t, "two failures", func() bool { return r.State().Failures >= 2 })
	if s := r.State(); s.CameUp || !s.Down {
		t.Errorf("got %+v, want it down", s)
	}
}

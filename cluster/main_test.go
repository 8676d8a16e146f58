package cluster

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestMain looks for leaked goroutines as goleak.VerifyTestMain does, with more
// patience: memberlist's Shutdown does not wait for its own, which end with
// their last probe.
func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		runChild()
		return
	}
	// Parallel simulations can starve another test for seconds, which exceeds a node's timeouts on the real clock.
	// Short tests on the real clock therefore do not call t.Parallel, so that they run before the simulations.
	testwait.Overlap(16)
	code := m.Run()
	if code == 0 {
		var leaked error
		for deadline := time.Now().Add(testwait.Limit); time.Now().Before(deadline); {
			if leaked = goleak.Find(); leaked == nil {
				break
			}
		}
		if leaked != nil {
			fmt.Fprintln(os.Stderr, "goroutines leaked:", leaked)
			code = 1
		}
	}
	os.Exit(code)
}

var debugLogs = flag.Bool("debug", false, "show the debug lines of the nodes' logs")

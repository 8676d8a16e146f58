package cluster

import (
	"flag"
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		runChild()
		return
	}
	// Parallel simulations can starve another test for seconds, which exceeds a node's timeouts on the real clock.
	// Short tests on the real clock therefore do not call t.Parallel, so that they run before the simulations.
	testwait.Overlap(16)
	os.Exit(testwait.Main(m))
}

var debugLogs = flag.Bool("debug", false, "show the debug lines of the nodes' logs")

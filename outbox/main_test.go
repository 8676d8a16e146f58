package outbox_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestMain looks for leaked goroutines with patience: memberlist's Shutdown does not wait
// for its own, which end with their last probe.
func TestMain(m *testing.M) {
	if role := os.Getenv(envRole); role != "" {
		child(role)
		return
	}
	if dir := os.Getenv(envShrinkDir); dir != "" {
		shrinkForEver(dir)
	}
	testwait.Overlap(8)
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

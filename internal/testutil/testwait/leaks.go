package testwait

import (
	"fmt"
	"os"
	"time"

	"go.uber.org/goleak"
)

type Tests interface {
	Run() (code int)
}

// Main runs the tests, checks that they leave no goroutine behind, and returns the exit code for TestMain.
// It ignores goroutines that have one of the named functions on their stack.
//
//	func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }
//
// Main waits up to [Limit] for goroutines to exit. goleak alone waits for less than half a second, but memberlist's
// Shutdown leaves a probe running until its interval ends, and mangos closes pipes in the background.
func Main(m Tests, ignoredFunctions ...string) int {
	if code := m.Run(); code != 0 {
		return code
	}
	if err := awaitGoroutines(Limit, ignoredFunctions...); err != nil {
		// .ci/report recognizes this prefix.
		fmt.Fprintln(os.Stderr, "goroutine leak:", err)
		return 1
	}
	return 0
}

func awaitGoroutines(limit time.Duration, ignoredFunctions ...string) error {
	var options []goleak.Option
	for _, name := range ignoredFunctions {
		options = append(options, goleak.IgnoreAnyFunction(name))
	}
	deadline := time.Now().Add(limit)
	for {
		// Find sleeps between its own attempts, so this loop does not spin.
		err := goleak.Find(options...)
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

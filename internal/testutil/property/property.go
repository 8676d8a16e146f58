// Package property runs seeded property tests with pgregory.net/rapid.
package property

import (
	"flag"
	"strconv"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Disable rapid's failure files, because the seed alone reproduces a failure. The test binary parses its flags later,
// so -rapid.seed still overrides the seed.
func init() {
	setFlag("rapid.seed", strconv.FormatUint(max(1, testwait.Seed()), 10)) // rapid replaces 0 with a random seed
	setFlag("rapid.nofailfile", "true")
}

// Check tests prop on the given number of cases, which depend only on PARLEY_TEST_SEED. PARLEY_TEST_COUNT overrides
// the number. Rapid keeps its settings in global flags, so a test that calls Check must not be parallel.
func Check(t *testing.T, cases int, prop func(*rapid.T)) {
	t.Helper()
	setFlag("rapid.checks", strconv.Itoa(testwait.Count(cases)))
	rapid.Check(t, prop)
}

func setFlag(name, value string) {
	if err := flag.Set(name, value); err != nil {
		panic(err)
	}
}

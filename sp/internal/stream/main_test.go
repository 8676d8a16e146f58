package stream

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	testwait.Overlap(12)
	os.Exit(testwait.Main(m))
}

// Rounds scales the number of rounds of a stress test: a fifth of n, n in the long form, or n
// times PARLEY_TEST_COUNT.
func Rounds(n int) int {
	if k := testwait.Count(0); k > 0 {
		return n * k
	}
	return testwait.Size((n+4)/5, n)
}

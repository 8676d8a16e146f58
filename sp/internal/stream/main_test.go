package stream

import (
	"os"
	"strconv"
	"testing"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/internal/testwait"
)

func TestMain(m *testing.M) {
	testwait.Overlap(12)
	goleak.VerifyTestMain(m)
}

// Rounds scales the number of rounds of a stress test: a fifth of n, n in the long form, or n
// times SP_TEST_ROUNDS.
func Rounds(n int) int {
	if k, err := strconv.Atoi(os.Getenv("SP_TEST_ROUNDS")); err == nil && k > 0 {
		return n * k
	}
	return testwait.Size((n+4)/5, n)
}

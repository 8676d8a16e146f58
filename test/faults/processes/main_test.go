//go:build integration && unix

package processes

import (
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func upTo(random *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(d)))
}

func TestMain(m *testing.M) {
	harness.Role("worker", work)
	harness.Role("provider", provide)
	harness.Role("pool", servePool)
	testwait.Overlap(4) // each scenario keeps several processes busy
	os.Exit(harness.Main(m))
}

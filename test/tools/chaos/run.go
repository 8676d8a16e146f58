package chaos

import (
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Seed returns [testwait.Seed], and writes it to the test's log, which is shown when the test fails.
func Seed(t testing.TB) uint64 {
	t.Helper()
	t.Logf("%s=%d", testwait.SeedVariable, testwait.Seed())
	return testwait.Seed()
}

// Derive returns a separate seed for the named part of a run.
func Derive(seed uint64, part string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(part))
	return seed ^ h.Sum64()
}

// maxSamples is the number of durations that Times keeps.
const maxSamples = 1 << 16

// Times collects durations. Beyond maxSamples, it keeps a uniform random sample.
type Times struct {
	mu  sync.Mutex
	n   int
	max time.Duration
	all []time.Duration
}

func (t *Times) Add(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.n++
	t.max = max(t.max, d)
	if len(t.all) < maxSamples {
		t.all = append(t.all, d)
	} else if i := rand.IntN(t.n); i < maxSamples {
		t.all[i] = d
	}
}

// Quantile returns the q-quantile of the durations (1 is the maximum), and their total number.
func (t *Times) Quantile(q float64) (time.Duration, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.n == 0 {
		return 0, 0
	}
	if q >= 1 {
		return t.max, t.n
	}
	slices.Sort(t.all)
	return t.all[int(q*float64(len(t.all)))], t.n
}

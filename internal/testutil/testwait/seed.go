package testwait

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
)

const SeedVariable = "PARLEY_TEST_SEED"

// Seed returns the seed for all random choices in tests: PARLEY_TEST_SEED, or 1 by default. It determines inputs and
// faults, but not the order in which goroutines run.
func Seed() uint64 {
	v := os.Getenv(SeedVariable)
	if v == "" {
		return 1
	}
	seed, err := strconv.ParseUint(v, 10, 64)
	if err != nil {
		panic(fmt.Sprintf("%s=%s is not a number", SeedVariable, v))
	}
	return seed
}

// Rand returns a generator that depends only on [Seed] and on purpose, such as the name of
// a test. It is safe for concurrent use.
func Rand(purpose string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(purpose))
	return rand.New(&lockedSource{source: rand.NewPCG(Seed(), h.Sum64())})
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

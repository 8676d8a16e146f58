// Package fuzzing provides helpers for fuzz targets. Its allocation checks verify that the memory used is
// proportional to the size of the input, which catches trusted length fields and decompression bombs.
package fuzzing

import (
	"flag"
	"math"
	"runtime"
	"runtime/metrics"
	"testing"
)

const tries = 20

// Allocs runs f, and fails the test if f allocates more than 2*input bytes plus 64 KiB. Other goroutines and cold pools
// can inflate a measurement, so if the limit is exceeded, Allocs reruns f and uses the minimum. Under the race detector
// it only runs f.
func Allocs(t testing.TB, input int, f func()) {
	t.Helper()
	AllocsWithin(t, 2*input+64<<10, f)
}

// LibraryAllocs is like Allocs, for code that uses net/url, encoding/json or crypto/x509, which may allocate a
// structure for every two bytes. While fuzzing or running mutants, it allows 128 times the input size, which still
// catches a trusted length field. Otherwise it applies the limit of Allocs.
func LibraryAllocs(t testing.TB, input int, f func()) {
	t.Helper()
	if flag.Lookup("test.fuzzworker").Value.String() == "true" || mutants() > 0 {
		input *= 64
	}
	Allocs(t, input, f)
}

func AllocsWithin(t testing.TB, limit int, f func()) {
	t.Helper()
	if estimateAllocs(f) <= uint64(limit) || raceEnabled {
		return
	}
	least := uint64(math.MaxUint64)
	for range tries {
		if least = min(least, measureAllocs(f)); least <= uint64(limit) {
			return
		}
	}
	t.Errorf("%d bytes allocated, and the limit is %d", least, limit)
}

// estimateAllocs is fast but approximate: the runtime counts small objects a page at a time, so the result may
// include earlier allocations and miss some of f's.
func estimateAllocs(f func()) uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	before := sample[0].Value.Uint64()
	f()
	metrics.Read(sample)
	return sample[0].Value.Uint64() - before
}

// measureAllocs is exact, but stops the world twice.
func measureAllocs(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Package fuzzing is what fuzz targets share. They see to it that an input costs no more memory than it
// is worth: a length that is believed, or something that unfolds, would be found.
package fuzzing

import (
	"flag"
	"math"
	"runtime"
	"runtime/metrics"
	"testing"
)

// tries is how often f is looked at before it is blamed.
const tries = 20

// Allocs runs f, which works on an input of so many bytes, and fails when it allocates more
// than twice that and 64 KiB. What other goroutines allocate meanwhile is not f's, nor is what a
// pool keeps for the next time: so f is run again when it seems to be too much, and the least counts.
// With the race detector it only runs f.
func Allocs(t testing.TB, input int, f func()) {
	t.Helper()
	AllocsWithin(t, 2*input+64<<10, f)
}

// LibraryAllocs is Allocs for code on top of net/url, encoding/json or crypto/x509. They make
// a structure of each two bytes at worst, so generated inputs may cost 128 times their size.
// That still finds a believed length. Seeds keep the limit of Allocs, except in a run with mutants.
func LibraryAllocs(t testing.TB, input int, f func()) {
	t.Helper()
	if flag.Lookup("test.fuzzworker").Value.String() == "true" || mutants() > 0 {
		input *= 64
	}
	Allocs(t, input, f)
}

// AllocsWithin is Allocs for a limit of another kind, in bytes.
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

// estimateAllocs is quick. The runtime counts small objects when it has a page full of them: some of
// those before f count as f's, and some of f's do not.
func estimateAllocs(f func()) uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	before := sample[0].Value.Uint64()
	f()
	metrics.Read(sample)
	return sample[0].Value.Uint64() - before
}

// measureAllocs stops the world twice.
func measureAllocs(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

//go:build integration

package state

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func liveHeapKiB() uint64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc >> 10
}

// The long form passes ten million logins through two nodes with data directories, while one watcher is stalled. The
// test measures the process's heap, so it must not run in parallel with others.
func TestKeyChurnDoesNotGrowMemory(t *testing.T) {
	testwait.LongOnly(t)
	for name, options := range map[string]parley.MapOptions{"aged": aMinute, "owned": ownedKeys} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := &world{Cluster: parleytest.New(t), t: t, dir: dir, log: new(harness.Buffer)}
				w.churnLogins(options)
			})
		})
	}
}

func (w *world) churnLogins(options parley.MapOptions) {
	t := w.t
	nodes := []node{w.openFlags(w.bareWithDisk("a"), options), w.openFlags(w.bareWithDisk("b"), options)}
	go func() {
		for range nodes[0].flags.Watch(t.Context()) {
			<-t.Context().Done()
		}
	}()

	// The short form uses long keys, so that a leak is still visible.
	logins, burst, keySize := testwait.Size(10_000, 10_000_000), testwait.Size(200, 5000), testwait.Size(1000, 36)
	key := func(i int) string { return fmt.Sprintf("%08x%0*d", uint32(i)*2654435761, keySize-8, i) }
	var heap []uint64
	for i := 1; i <= logins; i++ {
		m := nodes[i%2].flags
		must(t, m.Set(key(i), "user"))
		if i > burst && (options.Owned || i%4 == 0) { // the remaining keys expire
			must(t, m.Delete(key(i-burst)))
		}
		if i%burst == 0 {
			time.Sleep(10 * time.Second)
		}
		if i%(logins/20) == 0 {
			heap = append(heap, liveHeapKiB())
		}
	}
	t.Logf("the heap during %d logins, in KiB: %v", logins, heap)
	if early, late := slices.Max(heap[:8]), slices.Min(heap[16:]); late > early+1024 {
		t.Errorf("the heap grew from %d to %d KiB, want at most 1 MiB of growth", early, late)
	}
	if a, b := nodes[0].flags.Len(), nodes[1].flags.Len(); a != b || a < burst {
		t.Errorf("the nodes have %d and %d keys, want equal counts of at least one burst", a, b)
	}
	for _, path := range w.mapFiles("a") {
		if info, err := os.Stat(path); err == nil && info.Size() > int64(30*burst*(keySize+20)) {
			t.Errorf("the file has %d bytes, want it compacted", info.Size())
		}
	}
}

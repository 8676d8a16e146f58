package cli

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	busyAllocations = 4 << 20  // bytes per second
	busyHeadroom    = 16 << 20 // extra heap growth allowed to a busy agent, beyond Go's default
)

// gcPacer makes garbage collection less frequent while the agent is busy and its heap is small. With Go's default, a
// heap of a few megabytes is collected dozens of times a second, and each collection scans and shrinks all goroutine
// stacks. An idle agent keeps the default, and the memory limit always applies.
type gcPacer struct {
	since     time.Time
	allocated uint64 // total bytes allocated when the measurement started
	isBusy    bool
	percent   int
}

// paceGC adjusts the garbage collector for the rest of the process's life, unless GOGC is set.
var paceGC = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		(&gcPacer{since: time.Now(), percent: 100}).afterCollection()
	}
})

func (p *gcPacer) afterCollection() {
	samples := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(samples)
	if percent := p.percentAt(time.Now(), samples[0].Value.Uint64(), samples[1].Value.Uint64()); percent != p.percent {
		p.percent = percent
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new(*byte), (*gcPacer).afterCollection, p) // runs again when the next collection frees the object
}

// percentAt returns the value for GOGC, given the total bytes allocated so far and the size of the live heap.
func (p *gcPacer) percentAt(now time.Time, allocated, live uint64) int {
	if elapsed := now.Sub(p.since); elapsed >= time.Second { // ignore shorter bursts, such as startup
		p.isBusy = float64(allocated-p.allocated) > busyAllocations*elapsed.Seconds()
		p.since, p.allocated = now, allocated
	}
	if !p.isBusy {
		return 100
	}
	return 100 + 100*int(min(busyHeadroom/max(live, 1), 3))
}

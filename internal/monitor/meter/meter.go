// Package meter provides the measurements that a node's components keep in addition to counters: duration histograms,
// and the usage of limits. It does not depend on a metrics library.
package meter

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Limit is a limit and its current usage. parley.LimitUsage documents the fields.
type Limit struct {
	Name    string `json:"name"`
	Unit    string `json:"unit,omitempty"`
	Used    int64  `json:"used"`
	Max     int64  `json:"max"`
	Setting string `json:"setting,omitempty"`
}

func Count(name string, used, most int, setting string) Limit {
	return Limit{name, "", int64(used), int64(most), setting}
}

func Bytes[N int | int64](name string, used, most N, setting string) Limit {
	return Limit{name, "bytes", int64(used), int64(most), setting}
}

// Bounds are the upper bounds of a Histogram's buckets, in seconds.
var Bounds = [...]float64{.00005, .0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

// A Histogram samples under load, because reading the clock twice costs as much as handling a small message. It times
// the first exactPerSecond spans of each second. After that, it times one span in stride, and counts that span stride
// times.
const (
	exactPerSecond = 1000
	strideBits     = 8
	stride         = 1 << strideBits
)

var origin = time.Now()

// Histogram counts durations. The zero value times no spans until the first Read, so an unmonitored node never reads
// the clock for it.
type Histogram struct {
	share atomic.Uint64 // how many of every stride spans are timed

	mu      sync.Mutex
	reading Reading
	second  time.Duration // when exact was last reset, relative to origin
	exact   int
}

type Reading struct {
	Buckets [len(Bounds) + 1]uint64 // not cumulative; the last has no bound
	Seconds float64                 // sum of all durations
}

type Span struct {
	start  time.Duration // relative to origin
	weight uint64        // 0 if the span is not timed
}

// Start starts a span. seq, a counter or a random number, determines whether the span is sampled.
func (h *Histogram) Start(seq uint64) Span {
	if h.share.Load() == 0 { // keeps the fast path small enough to inline
		return Span{}
	}
	return h.start(seq)
}

func (h *Histogram) start(seq uint64) (s Span) {
	// Fibonacci hashing keeps the samples from correlating with periodic traffic.
	if share := h.share.Load(); seq*0x9e3779b97f4a7c15>>(64-strideBits) < share {
		s = Span{time.Since(origin), stride / share}
	}
	return s
}

func (h *Histogram) Stop(s Span) {
	if s.weight != 0 {
		h.stop(s)
	}
}

func (h *Histogram) stop(s Span) {
	now := time.Since(origin)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(now-s.start, s.weight)
	if h.exact++; now-h.second >= time.Second {
		h.timeAllLocked(now)
	} else if h.exact == exactPerSecond {
		h.share.Store(1)
	}
}

// Observe records a duration that the caller has measured. A negative duration counts as zero.
func (h *Histogram) Observe(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(max(d, 0), 1)
}

func (h *Histogram) Read() Reading {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.timeAllLocked(time.Since(origin)) // stop sampling, or light traffic after a burst could go unmeasured for long
	return h.reading
}

func (h *Histogram) addLocked(d time.Duration, weight uint64) {
	i, _ := slices.BinarySearch(Bounds[:], d.Seconds())
	h.reading.Buckets[i] += weight
	h.reading.Seconds += d.Seconds() * float64(weight)
}

func (h *Histogram) timeAllLocked(now time.Duration) {
	h.second, h.exact = now, 0
	h.share.Store(stride)
}

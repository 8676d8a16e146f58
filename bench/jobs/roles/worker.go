package roles

import (
	"fmt"
	"log"
	"math"
	"sync"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// Timing is the worker's account of a round, in seconds of a clock that the producer shares.
type Timing struct {
	FirstPut    float64 `json:"first_put"`
	FirstBegun  float64 `json:"first_begun"`
	LastEnded   float64 `json:"last_ended"`
	MedianDelay float64 `json:"median_delay"`
}

// handledJob records one call of the handler.
type handledJob struct {
	number            int
	isIntact          bool
	put, begun, ended time.Time
}

// worker handles jobs and records them.
type worker struct {
	queue  queue
	format format

	mu           sync.Mutex
	first, count int           // the round's job numbers
	work         time.Duration // for which the handler sleeps
	handled      []handledJob  // since the last verify
	hasAll       chan struct{} // closed when count jobs have been handled
}

func newWorker(q queue, size int) *worker { return &worker{queue: q, format: newFormat(size)} }

// begin starts a round of count jobs.
func (w *worker) begin(count, slots int, work time.Duration) {
	w.expect(count, work)
	w.queue.take(count, slots, w.handle)
}

func (w *worker) expect(count int, work time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.first += w.count
	w.count, w.work = count, work
	w.hasAll = make(chan struct{})
}

func (w *worker) handle(body []byte) {
	job := handledJob{begun: time.Now()}
	job.number, job.put, job.isIntact = w.format.decode(body)
	time.Sleep(w.workTime())
	job.ended = time.Now()

	w.mu.Lock()
	defer w.mu.Unlock()
	w.handled = append(w.handled, job)
	if len(w.handled) == w.count {
		close(w.hasAll)
	}
}

func (w *worker) workTime() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.work
}

// finish waits for the round's last job.
func (w *worker) finish() Timing {
	select {
	case <-w.hasAll:
	case <-time.After(timeout):
		log.Panicf("the round is incomplete after %v: %v", timeout, w.verify())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	t := Timing{FirstPut: math.Inf(1), FirstBegun: math.Inf(1)}
	var delays figures.Series
	for _, job := range w.handled {
		t.FirstPut = min(t.FirstPut, seconds(job.put))
		t.FirstBegun = min(t.FirstBegun, seconds(job.begun))
		t.LastEnded = max(t.LastEnded, seconds(job.ended))
		delays = append(delays, job.begun.Sub(job.put).Seconds())
	}
	t.MedianDelay = delays.Median()
	return t
}

func seconds(t time.Time) float64 { return float64(t.UnixNano()) / 1e9 }

// verify returns an error unless each job of the round has arrived once and intact. It then forgets the jobs.
func (w *worker) verify() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	var lost, repeated, damaged []int
	seen := make(map[int]bool)
	for _, job := range w.handled {
		if !job.isIntact || job.number >= w.first+w.count {
			damaged = append(damaged, job.number)
		} else if seen[job.number] || job.number < w.first {
			repeated = append(repeated, job.number)
		}
		seen[job.number] = true
	}
	for number := w.first; number < w.first+w.count; number++ {
		if !seen[number] {
			lost = append(lost, number)
		}
	}
	w.handled = w.handled[:0]
	if len(lost)+len(repeated)+len(damaged) > 0 {
		return fmt.Errorf("jobs lost: %v, repeated: %v, damaged: %v", lost, repeated, damaged)
	}
	return nil
}

package eventhandler

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// maxQueued limits the queued events, in bytes. A queue also holds at most one snapshot, which is as large as the
// member list.
const maxQueued = 1 << 20

// queue holds the input that no successful run has received yet. It is safe for concurrent use.
type queue struct {
	mu      sync.Mutex
	added   await.Notifier
	entries []entry
	size    int    // total bytes of the entries, excluding the snapshot
	seq     uint64 // sequence number of the newest entry

	oldest, newest time.Time // first and last arrival since the previous batch; zero if none
	gap            bool      // events were lost, and the snapshot that replaces them has not arrived yet
	lost           int       // events lost since the last snapshot that was handled
	dropped        int       // events lost in total
}

type entry struct {
	seq      uint64
	lines    []byte
	snapshot bool
}

type batch struct {
	input []byte
	last  uint64 // sequence number of the last entry
}

// add queues e. If the queue is full, add drops all events and returns false, and the caller must add a snapshot.
func (q *queue) add(e api.Event) bool {
	line := encode(e)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.size+len(line) > maxQueued {
		before := len(q.entries)
		q.deleteLocked(func(e entry) bool { return !e.snapshot })
		q.noteLostLocked(before - len(q.entries) + 1)
		return false
	}
	q.size += len(line)
	q.appendLocked(entry{lines: line})
	return true
}

// noteLost counts events that the Source has dropped. The caller must add a snapshot.
func (q *queue) noteLost(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.noteLostLocked(n)
}

func (q *queue) noteLostLocked(n int) {
	q.gap = true
	q.lost += n
	q.dropped += n
}

// addSnapshot queues a lagged event followed by members. They replace any earlier snapshot.
func (q *queue) addSnapshot(members []api.Event) {
	list := encode(members...)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.deleteLocked(func(e entry) bool { return e.snapshot })
	marker := encode(api.Event{Type: string(cluster.EventLagged), Time: time.Now(), Lost: q.lost})
	q.gap = false
	q.appendLocked(entry{lines: append(marker, list...), snapshot: true})
}

func (q *queue) appendLocked(e entry) {
	q.seq++
	e.seq = q.seq
	q.entries = append(q.entries, e)
	q.newest = time.Now()
	if q.oldest.IsZero() {
		q.oldest = q.newest
	}
	q.added.Notify()
}

func (q *queue) deleteLocked(match func(entry) bool) {
	q.entries = slices.DeleteFunc(q.entries, func(e entry) bool {
		if !match(e) {
			return false
		}
		if !e.snapshot {
			q.size -= len(e.lines)
		}
		return true
	})
}

// restartDelay makes the next batch wait for a quiet period, however long its events have waited already.
func (q *queue) restartDelay() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.oldest = time.Time{}
}

// next waits until a run is due and returns all entries, which stay queued. It returns false if ctx is cancelled.
func (q *queue) next(ctx context.Context) (batch, bool) {
	for ctx.Err() == nil {
		q.mu.Lock()
		added := q.added.Next()
		var due <-chan time.Time
		if len(q.entries) > 0 && !q.gap {
			wait := min(time.Until(q.newest.Add(quietPeriod)), time.Until(q.oldest.Add(maxDelay)))
			if wait <= 0 {
				defer q.mu.Unlock()
				return q.batchLocked(), true
			}
			due = time.After(wait)
		}
		q.mu.Unlock()
		select {
		case <-added:
		case <-due:
		case <-ctx.Done():
		}
	}
	return batch{}, false
}

func (q *queue) batchLocked() batch {
	b := batch{last: q.seq}
	for _, e := range q.entries {
		b.input = append(b.input, e.lines...)
	}
	q.oldest, q.newest = time.Time{}, time.Time{}
	return b
}

func (q *queue) remove(b batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.gap && slices.ContainsFunc(q.entries, func(e entry) bool { return e.snapshot && e.seq <= b.last }) {
		q.lost = 0
	}
	q.deleteLocked(func(e entry) bool { return e.seq <= b.last })
}

func (q *queue) droppedEvents() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

func encode(events ...api.Event) []byte {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	for _, e := range events {
		_ = enc.Encode(e) // an Event has no value that JSON cannot represent
	}
	return display.JSON(b.Bytes())
}

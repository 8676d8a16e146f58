package broadcast

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

// queueModel is a queue without counters, which recomputes everything from its lists.
type queueModel struct {
	maxItems, maxBytes, maxWaiting int

	queued, waiting []*job
	admitted        []*job         // all jobs that were ever queued
	results         map[*job]error // of the calls that have returned
}

func quarter(limit int) int { return (limit + 3) / 4 }

func sentBy(sender string, jobs []*job) []*job {
	return slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.msg.From != sender })
}

func bytesOf(jobs []*job) (bytes int) {
	for _, j := range jobs {
		bytes += len(j.msg.Topic) + len(j.msg.Body)
	}
	return bytes
}

func without(jobs []*job, j *job) []*job {
	return slices.DeleteFunc(slices.Clone(jobs), func(other *job) bool { return other == j })
}

// fitsAfter reports whether j may follow jobs within the limits. A lone job may exceed them.
func fitsAfter(jobs []*job, j *job, items, bytes int) bool {
	return len(jobs) == 0 || len(jobs)+1 <= items && bytesOf(jobs)+bytesOf([]*job{j}) <= bytes
}

// admit queues the waiting jobs in order of arrival. It skips only senders that already use a quarter of the queue
// and would need the reserved quarter.
func (m *queueModel) admit() {
	passedOver := make(map[string]bool)
	for _, j := range m.waiting {
		sender, items, bytes := j.msg.From, quarter(m.maxItems), quarter(m.maxBytes)
		isModest := fitsAfter(sentBy(sender, m.queued), j, items, bytes)
		leavesReserve := fitsAfter(m.queued, j, m.maxItems-items, m.maxBytes-bytes)
		switch {
		case passedOver[sender], !isModest && !leavesReserve:
			passedOver[sender] = true
		case !fitsAfter(m.queued, j, m.maxItems, m.maxBytes):
			return
		default:
			m.waiting, m.queued, m.admitted = without(m.waiting, j), append(m.queued, j), append(m.admitted, j)
			m.results[j] = nil
		}
	}
}

func (m *queueModel) arrive(j *job, mayWait bool) {
	m.waiting = append(m.waiting, j)
	m.admit()
	limit := m.maxWaiting
	if len(sentBy(j.msg.From, m.waiting)) > quarter(limit) {
		limit -= quarter(limit)
	}
	if !mayWait || len(m.waiting) > limit {
		m.giveUp(j)
	}
}

func (m *queueModel) giveUp(j *job) {
	if slices.Contains(m.waiting, j) {
		m.waiting, m.results[j] = without(m.waiting, j), errFull
		m.admit()
	}
}

type queueMachine struct {
	queue *queue
	model queueModel

	cancels  map[*job]context.CancelFunc
	results  map[*job]chan error
	running  []*job // taken and not finished
	finished []*job
	flushes  []pendingFlush
}

type pendingFlush struct {
	awaited []*job
	left    chan int
}

var anyJob = rapid.Custom(func(t *rapid.T) *job {
	sender := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "sender")
	size := rapid.SampledFrom([]int{0, 1, 2, 4, 9, 30}).Draw(t, "size")
	return &job{msg: Message{From: sender, Topic: "t", Body: make([]byte, size)}}
})

func (m *queueMachine) offer(t *rapid.T) {
	j := anyJob.Draw(t, "job")
	m.results[j] = make(chan error, 1)
	m.results[j] <- m.queue.offer(j)
	m.model.arrive(j, false)
}

func (m *queueMachine) put(t *rapid.T) {
	for _, j := range rapid.SliceOfN(anyJob, 1, 4).Draw(t, "jobs") {
		ctx, cancel := context.WithCancel(context.Background())
		result := make(chan error, 1)
		m.cancels[j], m.results[j] = cancel, result
		go func() { result <- m.queue.put(ctx, j) }()
		synctest.Wait()
		m.model.arrive(j, true)
	}
}

func (m *queueMachine) cancel(t *rapid.T) {
	if len(m.model.waiting) == 0 {
		t.Skip("no job is waiting")
	}
	j := rapid.SampledFrom(m.model.waiting).Draw(t, "job")
	m.cancels[j]()
	m.model.giveUp(j)
}

func (m *queueMachine) take(t *rapid.T) {
	if len(m.model.queued) == 0 {
		t.Skip("the queue is empty")
	}
	want := m.model.queued[0]
	if got, ok := m.queue.take(); !ok || got != want {
		t.Fatalf("take returned %+v, %v; want %+v", got, ok, want)
	}
	m.running, m.model.queued = append(m.running, want), m.model.queued[1:]
	m.model.admit()
}

func (m *queueMachine) finish(t *rapid.T) {
	if len(m.running) == 0 {
		t.Skip("no job is running")
	}
	j := rapid.SampledFrom(m.running).Draw(t, "job")
	m.queue.finish(j)
	m.running, m.finished = without(m.running, j), append(m.finished, j)
}

func (m *queueMachine) flush(*rapid.T) {
	f := pendingFlush{awaited: m.model.admitted, left: make(chan int, 1)}
	m.flushes = append(m.flushes, f)
	go func() { f.left <- m.queue.flush(context.Background()) }()
}

func (m *queueMachine) unfinished(f pendingFlush) int {
	return len(slices.DeleteFunc(slices.Clone(f.awaited), func(j *job) bool { return slices.Contains(m.finished, j) }))
}

func (m *queueMachine) check(t *rapid.T) {
	synctest.Wait()
	items, bytes, waiting := m.queue.load()
	got, want := [3]int{items, bytes, waiting}, [3]int{len(m.model.queued), bytesOf(m.model.queued), len(m.model.waiting)}
	if got != want {
		t.Fatalf("messages, bytes and waiting calls: got %v, want %v", got, want)
	}
	for j, result := range m.results {
		want, wantReturned := m.model.results[j]
		if returned := len(result) > 0; returned != wantReturned {
			t.Fatalf("the call for %+v has returned: got %v, want %v", j.msg, returned, wantReturned)
		}
		if wantReturned {
			if got := <-result; got != want {
				t.Fatalf("the call for %+v returned %v, want %v", j.msg, got, want)
			}
			delete(m.results, j)
		}
	}
}

func (m *queueMachine) checkOpen(t *rapid.T) {
	m.check(t)
	for _, f := range m.flushes {
		if returned, left := len(f.left) > 0, m.unfinished(f); returned != (left == 0) {
			t.Fatalf("a flush with %d unfinished jobs has returned: got %v, want %v", left, returned, left == 0)
		}
	}
}

func (m *queueMachine) closeAndCheck(t *rapid.T) {
	if got := m.queue.close(); !slices.Equal(got, m.model.queued) {
		t.Fatalf("close returned %v, want %v", got, m.model.queued)
	}
	for _, j := range m.model.waiting {
		m.model.results[j] = errQueueClosed
	}
	m.model.queued, m.model.waiting = nil, nil
	m.check(t)
	for _, f := range m.flushes {
		if got, want := <-f.left, m.unfinished(f); got != want {
			t.Fatalf("a flush reports %d unfinished jobs, want %d", got, want)
		}
	}
	_, took := m.queue.take()
	offered, put := m.queue.offer(&job{}), m.queue.put(context.Background(), &job{})
	if took || offered != errQueueClosed || put != errQueueClosed {
		t.Fatalf("after close, take, offer and put returned %v, %v and %v; want false and %v", took, offered, put, errQueueClosed)
	}
	if got := len(m.queue.flushes); got > 0 {
		t.Fatalf("got %d registered flushes, want 0", got)
	}
}

func TestQueueIsBoundedOrderedAndFair(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			items, bytes := rapid.IntRange(1, 9).Draw(t, "maxItems"), rapid.IntRange(8, 30).Draw(t, "maxBytes")
			waiting := rapid.IntRange(1, 9).Draw(t, "maxWaiting")
			m := &queueMachine{
				queue:   newQueue(items, bytes, waiting),
				model:   queueModel{maxItems: items, maxBytes: bytes, maxWaiting: waiting, results: make(map[*job]error)},
				cancels: make(map[*job]context.CancelFunc),
				results: make(map[*job]chan error),
			}
			defer m.queue.close() // releases the goroutines after a failure
			t.Repeat(map[string]func(*rapid.T){
				"offer": m.offer, "put": m.put, "cancel": m.cancel, "take": m.take, "finish": m.finish, "flush": m.flush,
				"": m.checkOpen,
			})
			m.closeAndCheck(t)
		})
	})
}

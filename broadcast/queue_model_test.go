package broadcast

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

// queueModel is a queue without counters or lanes, which recomputes everything from one list.
type queueModel struct {
	maxItems, maxBytes, maxWaiting int
	isByTopic                      bool

	queued   []*job // in order of arrival
	admitted []*job // all jobs that were ever queued

	// overtaken counts how often a lane was served while the first job of another lane of its line was waiting.
	overtaken map[overtaking]int
}

type overtaking struct {
	first *job
	by    laneKey
}

func (m *queueModel) keyOf(j *job) laneKey {
	k := laneKey{from: j.msg.From, isReliable: j.msg.Reliable}
	if m.isByTopic {
		k.topic = j.msg.Topic
	}
	return k
}

func (m *queueModel) laneOf(j *job) []*job {
	return slices.DeleteFunc(slices.Clone(m.queued), func(other *job) bool { return m.keyOf(other) != m.keyOf(j) })
}

func (m *queueModel) kindOf(j *job) []*job {
	return slices.DeleteFunc(slices.Clone(m.queued), func(other *job) bool { return other.msg.Reliable != j.msg.Reliable })
}

func sum(jobs []*job, of func(*job) int) (total int) {
	for _, j := range jobs {
		total += of(j)
	}
	return total
}

func without(jobs []*job, j *job) []*job {
	return slices.DeleteFunc(slices.Clone(jobs), func(other *job) bool { return other == j })
}

// fits reports whether j is within the limits of its kind. A lone job may exceed them.
func (m *queueModel) fits(j *job) bool {
	kind := m.kindOf(j)
	mayWait := j.ctx != nil && len(kind) < m.maxWaiting
	return len(kind) == 0 || len(kind) < m.maxItems && (mayWait || sum(kind, (*job).size)+j.size() <= m.maxBytes)
}

// heaviest returns the weight of the heaviest lane of j's kind.
func (m *queueModel) heaviest(j *job) (weight int) {
	for _, other := range m.kindOf(j) {
		weight = max(weight, sum(m.laneOf(other), (*job).weight))
	}
	return weight
}

type queueMachine struct {
	queue *queue
	model queueModel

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
	j := &job{msg: Message{From: sender, Topic: rapid.SampledFrom([]string{"t", "u"}).Draw(t, "topic"), Body: make([]byte, size)}}
	if rapid.Bool().Draw(t, "isReliable") {
		j.msg.Reliable, j.ctx = true, context.Background()
	}
	return j
})

func (m *queueMachine) offer(t *rapid.T) {
	for _, j := range rapid.SliceOfN(anyJob, 1, 4).Draw(t, "jobs") {
		model := &m.model
		own := sum(model.laneOf(j), (*job).weight) + j.weight()
		m.queue.evict = func(evicted *job, _ error) {
			lane := model.laneOf(evicted)
			weight := sum(lane, (*job).weight)
			if model.fits(j) || evicted != lane[len(lane)-1] || weight != model.heaviest(j) || weight <= own || evicted.msg.Reliable != j.msg.Reliable {
				t.Fatalf("%+v has evicted %+v, want only the newest job of the heaviest lane of a full kind", j.msg, evicted.msg)
			}
			model.queued, m.finished = without(model.queued, evicted), append(m.finished, evicted)
		}
		err := m.queue.offer(j)
		if (err == nil) != model.fits(j) || err != nil && own < model.heaviest(j) {
			t.Fatalf("offering %+v returned %v, want a refusal only if it does not fit and its lane is the heaviest", j.msg, err)
		}
		if err == nil {
			model.queued, model.admitted = append(model.queued, j), append(model.admitted, j)
		}
	}
}

func (m *queueMachine) mayRun(j *job) bool {
	isFirst := m.model.laneOf(j)[0] == j
	return isFirst && !slices.ContainsFunc(m.running, func(other *job) bool { return m.model.keyOf(other).topic == m.model.keyOf(j).topic })
}

func (m *queueMachine) take(t *rapid.T) {
	if !slices.ContainsFunc(m.model.queued, m.mayRun) {
		t.Skip("no job may run")
	}
	j, _ := m.queue.take()
	if !slices.Contains(m.model.queued, j) || !m.mayRun(j) {
		t.Fatalf("take returned %+v, want the first job of a lane whose line is free", j.msg)
	}
	for _, other := range m.model.queued {
		k := overtaking{other, m.model.keyOf(j)}
		if m.mayRun(other) && m.model.keyOf(other).topic == k.by.topic {
			m.model.overtaken[k]++
		}
		if m.model.overtaken[k] > 1 {
			t.Fatalf("the lane %+v was served twice while %+v was waiting", k.by, other.msg)
		}
	}
	m.running, m.model.queued = append(m.running, j), without(m.model.queued, j)
}

func (m *queueMachine) finish(t *rapid.T) {
	if len(m.running) == 0 {
		t.Skip("no job is running")
	}
	j := rapid.SampledFrom(m.running).Draw(t, "job")
	m.queue.finish(j)
	m.queue.release(j)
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
	within := slices.DeleteFunc(slices.Clone(m.model.queued), func(j *job) bool { return j.isWaiting })
	got, want := [3]int{items, bytes, waiting}, [3]int{len(within), sum(within, (*job).size), len(m.model.queued) - len(within)}
	if got != want {
		t.Fatalf("messages, bytes and waiting messages: got %v, want %v", got, want)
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
	left := m.queue.close()
	slices.SortFunc(left, func(a, b *job) int { return a.number - b.number })
	if !slices.Equal(left, m.model.queued) {
		t.Fatalf("close returned %v, want %v", left, m.model.queued)
	}
	m.model.queued = nil
	m.check(t)
	for _, f := range m.flushes {
		if got, want := <-f.left, m.unfinished(f); got != want {
			t.Fatalf("a flush reports %d unfinished jobs, want %d", got, want)
		}
	}
	_, took := m.queue.take()
	if offered := m.queue.offer(&job{}); took || offered != errClosing {
		t.Fatalf("after close, take and offer returned %v and %v; want false and %v", took, offered, errClosing)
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
				queue: newQueue(items, bytes, waiting),
				model: queueModel{maxItems: items, maxBytes: bytes, maxWaiting: waiting, overtaken: make(map[overtaking]int)},
			}
			m.model.isByTopic = rapid.Bool().Draw(t, "isByTopic")
			m.queue.isByTopic = m.model.isByTopic
			defer m.queue.close() // releases the goroutines after a failure
			t.Repeat(map[string]func(*rapid.T){
				"offer": m.offer, "take": m.take, "finish": m.finish, "flush": m.flush,
				"": m.checkOpen,
			})
			m.closeAndCheck(t)
		})
	})
}

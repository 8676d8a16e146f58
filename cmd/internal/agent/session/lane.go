package session

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// lanes keep the order of a session's messages where that is promised. A lane has the publishes, or the pushes to
// one node, or the stored messages for one node, or the frames for one map. So a node that is slow holds up no other.
//
// Only the reading goroutine adds to them. It waits while they hold a window of bytes or their share of the Memory,
// or are as many as calls may be.
type lanes struct {
	s *session

	mu     sync.Mutex
	freed  sync.Cond // on mu
	all    map[laneKey]*lane
	bytes  int
	memory share // for bytes

	publishes *lane   // it stays in all, with its memory
	kept      trimmer // for that memory

	lost      int // quiet messages that failed when the client had gone
	firstLoss error
}

type laneKey struct{ kind, node string }

func laneOf(kind, node string) laneKey { return laneKey{kind, node} }

// lane is messages that leave one after the other. Its goroutine runs only while it has some.
type lane struct {
	*lanes
	key laneKey

	// Guarded by lanes.mu.
	waiting, spare laneBatch
	state          laneState

	// stuckSince is when the turn of a quiet push began that has used up its time, if no later one has got through.
	// Only the lane's goroutine uses it.
	stuckSince time.Time

	limit sharedLimit // likewise
}

type laneState int

const (
	laneIdle    laneState = iota
	laneDue               // it is in the reader's batch
	laneRunning           // its goroutine runs
)

// laneBatch are the items that a lane takes on at once.
type laneBatch struct {
	items  []item
	bodies []byte // of the items without a job, one after the other
}

// capacity returns the size of t's buffers, in bytes.
func (t laneBatch) capacity() int {
	const itemBytes = 56
	return cap(t.items)*itemBytes + cap(t.bodies)
}

// item is a job, or else a quiet publish without options.
type item struct {
	job     func(*lane)
	topic   string
	headers codec.Headers
	size    int
	number  uint64
}

func (ls *lanes) init(s *session) {
	ls.s = s
	ls.memory = newShare(s.Memory.bodies)
	ls.freed.L = &ls.mu
	ls.publishes = &lane{lanes: ls, key: laneOf(api.KindPublish, "")}
	ls.kept = trimmer{mu: &ls.mu, trim: ls.publishes.trimLocked}
	ls.all = map[laneKey]*lane{ls.publishes.key: ls.publishes}
}

// flush gets its result when each lane that it covers has reached its present end.
func (s *session) flush(f *frame.FromClient) error {
	if f.Kind != api.KindPush && (f.Node != "" || f.Kind != "" && f.Kind != api.KindPublish) {
		return usage(`a flush must have the kind "push" and a node, the kind "publish", or neither`)
	}
	c, err := s.openCall(f.Ref, frame.TypeFlush, 0)
	if err != nil {
		return err
	}
	s.lanes.afterFlush(f, func() { c.finish(frame.FromAgent{Type: frame.TypeResult}) })
	return nil
}

// afterFlush calls then when the lanes that flush names have reached their present ends. An empty one names all.
func (ls *lanes) afterFlush(flush *frame.FromClient, then func()) {
	var left atomic.Int64
	arrive := func(*lane) {
		if left.Add(-1) == 0 {
			then()
		}
	}
	left.Add(1)
	ls.mu.Lock()
	for _, l := range ls.coveredLocked(flush) {
		if l.state != laneIdle && (l.key.kind == api.KindPush || l.key.kind == api.KindPublish) {
			left.Add(1)
			l.addLocked(item{job: arrive})
		}
	}
	ls.mu.Unlock()
	arrive(nil)
}

// coveredLocked returns the lanes that a flush names. One for pushes without a node covers all.
func (ls *lanes) coveredLocked(flush *frame.FromClient) []*lane {
	if flush.Kind != api.KindPublish && flush.Node == "" {
		return slices.Collect(maps.Values(ls.all))
	}
	if l := ls.all[laneOf(flush.Kind, flush.Node)]; l != nil {
		return []*lane{l}
	}
	return nil
}

// addJob queues a job that holds size bytes. The caller has begun a piece of work.
func (ls *lanes) addJob(key laneKey, size int, job func(*lane)) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for !ls.hasSpaceLocked() || ls.all[key] == nil && len(ls.all) > ls.s.Calls {
		ls.awaitLocked()
	}
	l := ls.all[key]
	if l == nil {
		l = &lane{lanes: ls, key: key}
		ls.all[key] = l
	}
	if l.state == laneIdle {
		ls.s.work.extend()
		l.setDueLocked()
	}
	l.addLocked(item{job: job, size: size})
}

// addPublish queues a quiet publish without options.
func (ls *lanes) addPublish(f *frame.FromClient, number uint64) error {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for !ls.hasSpaceLocked() {
		ls.awaitLocked()
	}
	l := ls.publishes
	if l.state == laneIdle {
		if err := ls.s.work.begin(); err != nil {
			return err
		}
		l.setDueLocked()
	}
	l.waiting.bodies = append(l.waiting.bodies, f.Body...)
	l.addLocked(item{topic: f.Topic, headers: f.Headers, size: len(f.Body), number: number})
	return nil
}

func (ls *lanes) hasSpaceLocked() bool {
	return ls.bytes < ls.s.Window && ls.memory.allows(ls.bytes+assuredBytes)
}

// awaitBudget waits while the lanes hold more than their share of a budget that is overdrawn.
func (ls *lanes) awaitBudget() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for all := ls.s.Memory.bodies; all.Used() > all.Limit() && ls.bytes > assuredBytes; {
		ls.awaitLocked()
	}
}

// awaitLocked releases ls.mu until a lane has made room.
func (ls *lanes) awaitLocked() {
	bytes, count := ls.bytes, len(ls.all)
	ls.mu.Unlock()
	ls.s.batch.Flush()
	ls.mu.Lock()
	if ls.bytes == bytes && len(ls.all) == count {
		ls.s.heartbeat.reader.Store(awaitsMemory)
		ls.freed.Wait()
		ls.s.heartbeat.reader.Store(awaitsFrames)
	}
}

// setDueLocked makes an idle lane begin when the reader's input has run dry, so it takes on all that has come together.
func (l *lane) setDueLocked() {
	l.state = laneDue
	l.s.batch.Add(l)
}

func (l *lane) addLocked(it item) {
	l.waiting.items = append(l.waiting.items, it)
	l.bytes += it.size + frame.Overhead
	l.memory.set(l.bytes)
}

// Flush starts a lane that is due.
func (l *lane) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state = laneRunning
	go l.run() // ends when the lane is empty, as a piece of the session's work
}

func (l *lane) run() {
	defer l.s.work.done()
	for t, ok := l.next(laneBatch{}); ok; t, ok = l.next(t) {
		bodies, finished := t.bodies, 0
		for i, it := range t.items {
			finished += it.size + frame.Overhead
			if it.job == nil {
				l.publish(&it, bodies[:it.size])
				bodies = bodies[it.size:]
				continue
			}
			l.free(finished - it.size) // before the result of a flush can tell the client so
			finished = it.size
			t.items[i].job = nil // its body is counted only until it has run
			it.job(l)
		}
		l.free(finished)
		l.limit.stop()
	}
}

// next exchanges the turns that are done for those that wait. Without any, the lane is idle.
func (l *lane) next(done laneBatch) (t laneBatch, ok bool) {
	const keptItems = 32 << 10
	clear(done.items)
	l.mu.Lock()
	defer l.mu.Unlock()
	keptBodies := 2 * keptBuffer
	if l.s.mustConserveMemory() {
		keptBodies = assuredBytes
	}
	if cap(done.items) > 0 && cap(done.items) <= keptItems && cap(done.bodies) <= keptBodies {
		l.spare = laneBatch{done.items[:0], done.bodies[:0]}
		l.kept.keep(l.spare.capacity())
	}
	if len(l.waiting.items) > 0 {
		t, l.waiting, l.spare = l.waiting, l.spare, laneBatch{}
		return t, true
	}
	l.state = laneIdle
	if l != l.publishes {
		delete(l.all, l.key)
		l.freed.Signal()
	}
	return t, false
}

func (ls *lanes) free(bytes int) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.bytes -= bytes
	ls.memory.set(ls.bytes)
	ls.freed.Signal()
}

func (l *lane) trimLocked() {
	l.spare = laneBatch{}
	if len(l.waiting.items) == 0 {
		l.waiting = laneBatch{}
	}
}

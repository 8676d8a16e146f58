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

// lanes holds the queues that preserve the order of a session's messages, where the protocol promises it. There is one
// lane for all publishes, one per node for pushes, one per node for stored messages, and one per map. A slow node
// therefore blocks no other.
//
// Only the reading goroutine adds to the lanes. It blocks while they hold Config.Window bytes or their share of the
// Memory, or while there are more lanes than Config.Calls.
type lanes struct {
	s *session

	mu     sync.Mutex
	freed  sync.Cond // uses mu
	all    map[laneKey]*lane
	bytes  int
	memory share // charges bytes to the shared Memory

	publishes *lane   // never removed from all, so its buffers are reused
	kept      trimmer // frees the idle buffers of the publishes lane

	// The topics of the quiet publishes since that lane was last idle.
	topics    map[string]struct{}
	lastTopic string

	lost      int // failed messages that could not be reported, because the client had disconnected
	firstLoss error
}

// maxTopics limits lanes.topics. At the limit, it stands for all topics.
const maxTopics = 1024

type laneKey struct{ kind, node string }

func laneOf(kind, node string) laneKey { return laneKey{kind, node} }

// A lane is a queue of messages that are sent one at a time. Its goroutine runs only while it is not empty.
type lane struct {
	*lanes
	key laneKey

	// Guarded by lanes.mu.
	waiting, spare laneBatch
	state          laneState

	// stuckSince is the start time of the first of consecutive quiet pushes that timed out, or zero. Only the lane's
	// goroutine uses it.
	stuckSince time.Time

	limit sharedLimit // also used only by the lane's goroutine
}

type laneState int

const (
	laneIdle    laneState = iota
	laneDue               // starts when the reader flushes its batch
	laneRunning           // its goroutine is running
)

// A laneBatch is the items that a lane's goroutine takes in one step.
type laneBatch struct {
	items  []item
	bodies []byte // concatenated bodies of the items whose job is nil
}

func (t laneBatch) capacity() int {
	const itemBytes = 56
	return cap(t.items)*itemBytes + cap(t.bodies)
}

// An item is an entry of a lane: a function to call or, if job is nil, a publish that has no options and needs no
// result.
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
	ls.topics = make(map[string]struct{})
	ls.publishes = &lane{lanes: ls, key: laneOf(api.KindPublish, "")}
	ls.kept = trimmer{mu: &ls.mu, trim: ls.publishes.trimLocked}
	ls.all = map[laneKey]*lane{ls.publishes.key: ls.publishes}
}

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

// afterFlush calls the function then once the lanes selected by the flush frame have sent everything that is queued
// now. An empty frame selects all push and publish lanes.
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

func (ls *lanes) coveredLocked(flush *frame.FromClient) []*lane {
	if flush.Kind != api.KindPublish && flush.Node == "" {
		return slices.Collect(maps.Values(ls.all))
	}
	if l := ls.all[laneOf(flush.Kind, flush.Node)]; l != nil {
		return []*lane{l}
	}
	return nil
}

// addJob queues a job that holds size bytes. The caller must have called work.begin.
func (ls *lanes) addJob(key laneKey, size int, job func(*lane)) {
	ls.addItem(key, item{job: job, size: size})
}

// addItem is like addJob. The topic of it is set for a quiet message.
func (ls *lanes) addItem(key laneKey, it item) {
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
	if l == ls.publishes && it.topic != "" {
		ls.noteTopicLocked(it.topic)
	}
	l.addLocked(it)
}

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
	ls.noteTopicLocked(f.Topic)
	l.waiting.bodies = append(l.waiting.bodies, f.Body...)
	l.addLocked(item{topic: f.Topic, headers: f.Headers, size: len(f.Body), number: number})
	return nil
}

func (ls *lanes) hasSpaceLocked() bool {
	return ls.bytes < ls.s.Window && ls.memory.allows(ls.bytes+assuredBytes)
}

func (ls *lanes) awaitBudget() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for all := ls.s.Memory.bodies; all.Used() > all.Limit() && ls.bytes > assuredBytes; {
		ls.awaitLocked()
	}
}

// awaitLocked releases ls.mu until a lane has freed memory or exited.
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

// setDueLocked schedules an idle lane to start when the reader has consumed its buffered input, so that frames that
// arrived together are handled as one batch.
func (l *lane) setDueLocked() {
	l.state = laneDue
	l.s.batch.Add(l)
}

// noteTopicLocked records that a quiet publish on topic is about to be added.
func (ls *lanes) noteTopicLocked(topic string) {
	if topic != ls.lastTopic && len(ls.topics) < maxTopics {
		ls.lastTopic = topic
		ls.topics[topic] = struct{}{}
	}
}

// mayHaveTopic reports whether a quiet publish on topic may still be waiting.
func (ls *lanes) mayHaveTopic(topic string) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	_, has := ls.topics[topic]
	return has || len(ls.topics) == maxTopics
}

func (l *lane) addLocked(it item) {
	l.waiting.items = append(l.waiting.items, it)
	l.bytes += it.size + frame.Overhead
	l.memory.set(l.bytes)
}

func (l *lane) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state = laneRunning
	go l.run() // exits when the lane is empty; counted in s.work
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
			l.free(finished - it.size) // before the job, which may tell the client that a flush has finished
			finished = it.size
			t.items[i].job = nil // drop the body, which is accounted for only until the job has run
			it.job(l)
		}
		l.free(finished)
		l.limit.stop()
	}
}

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
	if l == l.publishes {
		clear(l.topics)
		l.lastTopic = ""
	} else {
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

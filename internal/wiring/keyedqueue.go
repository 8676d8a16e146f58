package wiring

import (
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// Overhead that is charged to the budget in addition to the message bytes.
const (
	taskBytes = 512
	laneBytes = 8 << 10 // for the lane's goroutine
)

// KeyedQueue runs tasks with the same key in order, and tasks with different keys concurrently. Each key has its own
// FIFO queue, called a lane. All methods are safe for concurrent use.
type KeyedQueue[K comparable] struct {
	limit int // maximum bytes waiting in one lane

	mu       sync.Mutex
	memory   budget.Account // used by all lanes together
	lanes    map[K]*lane    // each has a goroutine, which exits when the lane is empty
	dequeued await.Notifier
}

type lane struct {
	waiting []task
	bytes   int
}

type task struct {
	run   func()
	bytes int
}

// NewKeyedQueue returns a KeyedQueue in which up to limit bytes may wait for each key. All keys together take their
// memory from b.
func NewKeyedQueue[K comparable](b *budget.Budget, limit int) *KeyedQueue[K] {
	return &KeyedQueue[K]{limit: limit, memory: b.Account(0), lanes: make(map[K]*lane)}
}

// Add queues run, which handles a message of the given size. It waits for capacity, and returns false if ctx is done
// first.
func (x *KeyedQueue[K]) Add(ctx context.Context, key K, size int, run func()) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.dequeued.Await(&x.mu, ctx.Done(), nil, func() bool { return x.addLocked(key, size, run) })
}

func (x *KeyedQueue[K]) TryAdd(key K, size int, run func()) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.addLocked(key, size, run)
}

func (x *KeyedQueue[K]) addLocked(key K, size int, run func()) bool {
	t, l := task{run, size + taskBytes}, x.lanes[key]
	if l == nil {
		if !x.memory.Take(laneBytes + t.bytes) {
			return false
		}
		l = new(lane)
		x.lanes[key] = l
		go x.work(key, l) // KeyedQueue.Wait waits for this goroutine
	} else if l.bytes > 0 && l.bytes+t.bytes > x.limit || !x.memory.Take(t.bytes) {
		return false
	}
	l.waiting = append(l.waiting, t)
	l.bytes += t.bytes
	return true
}

// work runs the tasks of l until it is empty. If a task calls runtime.Goexit, a new goroutine takes over.
func (x *KeyedQueue[K]) work(key K, l *lane) {
	for {
		t, ok := x.next(key, l)
		if !ok {
			return
		}
		x.run(t, func() { go x.work(key, l) })
	}
}

func (x *KeyedQueue[K]) run(t task, takeOver func()) {
	returned := false
	defer func() {
		x.mu.Lock()
		x.memory.Release(t.bytes)
		x.mu.Unlock()
		if !returned {
			takeOver()
		}
	}()
	t.run()
	returned = true
}

func (x *KeyedQueue[K]) next(key K, l *lane) (t task, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	defer x.dequeued.Notify()
	if len(l.waiting) == 0 {
		delete(x.lanes, key)
		x.memory.Release(laneBytes)
		return t, false
	}
	t = l.waiting[0]
	l.waiting[0] = task{}
	l.waiting = l.waiting[1:]
	l.bytes -= t.bytes
	return t, true
}

// Wait blocks until all tasks have finished. It returns immediately on a nil KeyedQueue.
func (x *KeyedQueue[K]) Wait() {
	if x == nil {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.dequeued.Await(&x.mu, nil, nil, func() bool { return len(x.lanes) == 0 })
}

package await

import (
	"sync"
	"time"
)

const poolIdleTime = time.Second

// A Pool runs tasks concurrently on reused goroutines. It suits short tasks that need a deep stack, which a new
// goroutine would have to grow each time. Its owner must bound the number of tasks.
type Pool struct {
	tasks   chan func() // unbuffered, so only an idle goroutine takes a task
	members sync.WaitGroup
}

// NewPool returns a Pool without goroutines. The caller must close it.
func NewPool() *Pool { return &Pool{tasks: make(chan func())} }

// Go starts task. It never blocks.
func (p *Pool) Go(task func()) {
	select {
	case p.tasks <- task:
	default:
		p.members.Add(1)
		go p.serve(task)
	}
}

func (p *Pool) serve(task func()) {
	defer p.members.Done()
	GrowStack()
	idle := time.NewTimer(poolIdleTime)
	defer idle.Stop()
	for task != nil {
		task()
		idle.Reset(poolIdleTime)
		select {
		case task = <-p.tasks:
		case <-idle.C:
			return
		}
	}
}

// Close waits for the goroutines. Go must not be called afterwards.
func (p *Pool) Close() {
	close(p.tasks)
	p.members.Wait()
}

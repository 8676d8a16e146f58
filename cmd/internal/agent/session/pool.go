package session

import (
	"sync"
	"time"
)

const poolIdleTime = time.Second

// goroutinePool runs tasks concurrently on reused goroutines. Storing or broadcasting a message needs a deep stack,
// which a new goroutine would have to grow each time. The session's limit on calls bounds the number of tasks.
type goroutinePool struct {
	tasks   chan func() // unbuffered, so only an idle goroutine takes a task
	members sync.WaitGroup
}

func (p *goroutinePool) run(task func()) {
	select {
	case p.tasks <- task:
	default:
		p.members.Add(1)
		go p.serve(task)
	}
}

func (p *goroutinePool) serve(task func()) {
	defer p.members.Done()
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

// close waits for the goroutines. run must not be called afterwards.
func (p *goroutinePool) close() {
	close(p.tasks)
	p.members.Wait()
}

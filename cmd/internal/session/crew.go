package session

import (
	"sync"
	"time"
)

// crewIdleTime is how long a goroutine of a crew waits for another task.
const crewIdleTime = time.Second

// crew runs tasks side by side on goroutines that it uses again. Storing a message needs a deep stack, which a new
// goroutine would have to grow each time. The session's window of calls bounds the tasks.
type crew struct {
	tasks   chan func() // unbuffered, so only an idle goroutine takes one
	members sync.WaitGroup
}

// run begins task at once.
func (c *crew) run(task func()) {
	select {
	case c.tasks <- task:
	default:
		c.members.Add(1)
		go c.serve(task)
	}
}

// serve runs task and further ones, until none has come for crewIdleTime or the crew is closed.
func (c *crew) serve(task func()) {
	defer c.members.Done()
	idle := time.NewTimer(crewIdleTime)
	defer idle.Stop()
	for task != nil {
		task()
		idle.Reset(crewIdleTime)
		select {
		case task = <-c.tasks:
		case <-idle.C:
			return
		}
	}
}

// close waits for the goroutines. No run may follow.
func (c *crew) close() {
	close(c.tasks)
	c.members.Wait()
}

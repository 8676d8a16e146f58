package roles

import "sync"

// pool limits the concurrent handlers of a client library that has no slots.
type pool struct {
	slots   chan struct{}
	running sync.WaitGroup
}

func newPool(slots int) *pool { return &pool{slots: make(chan struct{}, slots)} }

// run starts f when a slot is free. With only one slot, it calls f directly to save a goroutine switch.
func (p *pool) run(f func()) {
	if cap(p.slots) == 1 {
		f()
		return
	}
	p.slots <- struct{}{}
	p.running.Go(func() {
		f()
		<-p.slots
	})
}

func (p *pool) wait() { p.running.Wait() }

package sp

import (
	"runtime"
	"time"
)

// Callers whose replies came together wake each other in turn, so they stay on one CPU and their
// next requests leave in one write. Woken at once, half of them move to another CPU. On two CPUs
// the chain gives 1.3 to 1.5 times the requests. It is not used on more, where it is unmeasured.
const (
	chainCPUs = 2
	chainTime = 20 * time.Millisecond // the longest pause in reading, when callers compute for long
)

// wakeChain links answered calls. Only the goroutine that reads replies uses it.
type wakeChain struct {
	enabled     bool
	first, last *pendingCall
	end         *pendingCall // stands for the reading goroutine
	timer       *time.Timer
}

func (w *wakeChain) add(c *pendingCall) {
	if w.first == nil {
		w.first = c
	} else {
		w.last.next = c
	}
	w.last = c
}

// run lets the answered callers run. Most have queued their next request when it returns.
func (w *wakeChain) run() {
	if w.first == nil {
		runtime.Gosched()
		return
	}
	if w.end == nil {
		w.end, w.timer = &pendingCall{done: make(chan struct{}, 1)}, time.NewTimer(chainTime)
	}
	w.timer.Reset(chainTime)
	w.add(w.end)
	w.first.done <- struct{}{}
	w.first, w.last = nil, nil
	select {
	case <-w.end.done:
		w.timer.Stop()
	case <-w.timer.C:
		w.end = nil // the chain still signals it
	}
}

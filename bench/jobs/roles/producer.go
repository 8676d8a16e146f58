package roles

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// producer stores numbered jobs. The numbers continue from round to round.
type producer struct {
	queue  queue
	format format
	stored int
}

func newProducer(q queue, size int) *producer { return &producer{queue: q, format: newFormat(size)} }

// put stores count jobs. Each caller waits for the acknowledgment of its job, and then pauses.
func (p *producer) put(count, callers int, pause time.Duration) {
	var begun atomic.Int64
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			var body []byte
			for {
				index := int(begun.Add(1)) - 1
				if index >= count {
					return
				}
				body = p.format.encode(body, p.stored+index)
				rig.Check(p.queue.put(body))
				time.Sleep(pause)
			}
		})
	}
	wg.Wait()
	p.stored += count
}

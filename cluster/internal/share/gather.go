package share

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// gatherTime is the minimum interval between batches that are not full. A change is sent immediately unless this node
// has sent a batch within that time, so only bursts are coalesced.
const gatherTime = 5 * time.Millisecond

// gathering collects this node's changes to a state until they are sent. spreader.mu guards it.
type gathering struct {
	batch  *batch // nil if there are no changes
	number uint64 // sequence number of the last batch
}

// add replicates a local change. It copies the change, and does not block.
func (p *spreader) add(sh *Shared, bytes []byte) {
	c := newChange(sh, bytes)
	p.mu.Lock()
	g := &sh.gathering
	if g.batch == nil {
		g.batch = p.newBatchLocked(sh.name, p.sharer.self.ID, wire.Numbers{})
		p.gathered[sh] = true
	}
	p.shedForLocked(len(bytes))
	p.putLocked(g.batch, c)
	var full *batch
	if g.batch.isFull() {
		full = p.takeGatheredLocked(sh)
	} else if !p.gathering {
		p.gathering = p.sharer.tasks.Start(p.sendRegularly)
	}
	p.mu.Unlock()
	if full != nil {
		p.send(sh, full)
	}
}

func (p *spreader) send(sh *Shared, b *batch) {
	self := p.sharer.self.ID
	if !sh.hasPeers() {
		// The node has not joined yet, or has lost all peers. Future peers must fetch these changes.
		sh.ledger.reportImmediately(self)
	}
	p.route(b, arc{self, wholeRing})
}

// takeGatheredLocked requires p.mu.
func (p *spreader) takeGatheredLocked(sh *Shared) *batch {
	g := &sh.gathering
	b := g.batch
	g.batch = nil
	delete(p.gathered, sh)
	b.numbers = p.nextNumbersLocked(sh)
	return b
}

// nextNumbersLocked assigns sequence numbers to a local batch. All states share one sequence, so that a state that is
// closed and shared again never repeats a number. p.mu is held.
func (p *spreader) nextNumbersLocked(sh *Shared) wire.Numbers {
	p.number++
	numbers := wire.Numbers{From: sh.gathering.number, To: p.number}
	sh.gathering.number = p.number
	sh.ledger.add(p.sharer.self.ID, numbers)
	return numbers
}

// countUnsent records a state's initial content as a change that all peers have missed.
func (p *spreader) countUnsent(sh *Shared) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.nextNumbersLocked(sh)
}

func (p *spreader) sendRegularly() {
	for again := true; again; {
		p.sendGathered()
		await.Sleep(p.sharer.ctx, gatherTime)
		p.mu.Lock()
		again = len(p.gathered) > 0 && p.sharer.ctx.Err() == nil
		p.gathering = again
		p.mu.Unlock()
	}
}

func (p *spreader) sendGathered() {
	batches := make(map[*Shared]*batch)
	p.mu.Lock()
	for sh := range p.gathered {
		batches[sh] = p.takeGatheredLocked(sh)
	}
	p.mu.Unlock()
	for sh, b := range batches {
		p.send(sh, b)
	}
}

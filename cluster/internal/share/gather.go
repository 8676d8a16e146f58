package share

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// gatherTime is the shortest time between two batches that are not full. A change leaves immediately unless this node
// has sent a batch within that time, so only a burst of changes is coalesced.
const gatherTime = 5 * time.Millisecond

// gathering has the changes that this node has made to a state, until they leave. spreader.mu guards it.
type gathering struct {
	batch  *batch // nil: there are none
	number uint64 // of the last batch
}

// add spreads a change of this node. It copies the change, and does not wait.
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

// send starts a batch of this node down the tree.
func (p *spreader) send(sh *Shared, b *batch) {
	self := p.sharer.self.ID
	if !sh.hasPeers() {
		// The node has not joined yet, or has lost all peers. Those that it meets have to fetch these changes.
		sh.ledger.reportImmediately(self)
	}
	p.route(b, arc{self, wholeRing})
}

// takeGatheredLocked numbers and returns a state's batch. p.mu is held.
func (p *spreader) takeGatheredLocked(sh *Shared) *batch {
	g := &sh.gathering
	b := g.batch
	g.batch = nil
	delete(p.gathered, sh)
	b.numbers = p.nextNumbersLocked(sh)
	return b
}

// nextNumbersLocked counts a batch of this node. All states draw from one series, so that one which is closed and shared
// again repeats no number. p.mu is held.
func (p *spreader) nextNumbersLocked(sh *Shared) wire.Numbers {
	p.number++
	numbers := wire.Numbers{From: sh.gathering.number, To: p.number}
	sh.gathering.number = p.number
	sh.ledger.add(p.sharer.self.ID, numbers)
	return numbers
}

// countUnsent counts what a state has brought along as a change that all peers have missed.
func (p *spreader) countUnsent(sh *Shared) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.nextNumbersLocked(sh)
}

// sendRegularly runs until gatherTime passes without a change that waits.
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

// sendGathered sends all gathered changes now.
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

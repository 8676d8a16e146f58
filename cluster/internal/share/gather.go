package share

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A batch and its answer take about 90 bytes beside the changes, in each link. So the first changes of a state leave at
// once, but under a steady trickle they wait for each other.
const (
	gatherTime = 5 * time.Millisecond // between two batches that are not full

	// A batch of worthSize bytes pays for itself. A smaller one pays the rest by waiting, up to maxGatherTime.
	worthSize     = 512
	maxGatherTime = 400 * time.Millisecond

	// gatherCredit is the waiting that a state is spared after a pause.
	gatherCredit = 12 * maxGatherTime
)

// gathering has the changes that this node has made to a state, until they leave. spreader.mu guards it.
type gathering struct {
	batch  *batch    // nil: there are none
	number uint64    // of the last batch
	paid   time.Time // when the batches so far have been waited for
}

// price returns how long the batch has to wait, but for the credit.
func (g *gathering) price() time.Duration {
	return maxGatherTime * time.Duration(max(0, worthSize-g.batch.size)) / worthSize
}

func (g *gathering) isDue() bool { return time.Until(g.paid)+g.price() <= gatherCredit }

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
		sh.ledger.showAtOnce(self)
	}
	p.route(b, arc{self, wholeRing})
}

// takeGatheredLocked numbers and returns a state's batch. p.mu is held.
func (p *spreader) takeGatheredLocked(sh *Shared) *batch {
	g := &sh.gathering
	g.paid = time.Now().Add(min(max(0, time.Until(g.paid))+g.price(), gatherCredit))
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
		p.sendGathered((*gathering).isDue)
		await.Sleep(p.sharer.ctx, gatherTime)
		p.mu.Lock()
		again = len(p.gathered) > 0 && p.sharer.ctx.Err() == nil
		p.gathering = again
		p.mu.Unlock()
	}
}

// hurry sends all gathered changes now.
func (p *spreader) hurry() { p.sendGathered(func(*gathering) bool { return true }) }

func (p *spreader) sendGathered(isDue func(*gathering) bool) {
	batches := make(map[*Shared]*batch)
	p.mu.Lock()
	for sh := range p.gathered {
		if isDue(&sh.gathering) {
			batches[sh] = p.takeGatheredLocked(sh)
		}
	}
	p.mu.Unlock()
	for sh, b := range batches {
		p.send(sh, b)
	}
}

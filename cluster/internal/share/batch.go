package share

import (
	"bytes"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	batchSize = 16 << 10

	// These constants are the memory overhead of a batch, and of each change in it.
	batchCost  = 256
	changeCost = 96
)

// change is a change in transit. All links share one copy, whose bytes count against the memory limit only once.
type change struct {
	bytes []byte

	// These fields are the results of Traits.Identify.
	key    string
	rank   uint64
	hasKey bool

	holders int // number of batches that hold it; guarded by spreader.mu
}

// newChange copies b into a change. sh is nil on a node that only forwards it.
func newChange(sh *Shared, b []byte) *change {
	c := &change{bytes: bytes.Clone(b)}
	if sh != nil && sh.traits.Identify != nil {
		c.key, c.rank, c.hasKey = sh.traits.Identify(c.bytes)
	}
	return c
}

// batch is a group of changes with the same state and origin. It has a single owner, which must free it with
// spreader.releaseLocked. spreader.mu guards it.
type batch struct {
	state   string
	origin  uint64
	numbers wire.Numbers
	span    uint64 // how much of the ring the receiving peer forwards the changes to; set only in a link
	serial  uint64 // order of arrival at this node; shared by copies

	changes []*change
	size    int // total size of the changes
}

func (b *batch) isFull() bool { return b.size >= batchSize || len(b.changes) >= wire.MaxChanges }

// cost returns the memory that b would use if it shared no changes.
func (b *batch) cost() int { return batchCost + changeCost*len(b.changes) + b.size }

func (b *batch) onWire() wire.Batch {
	w := wire.Batch{State: b.state, Origin: b.origin, Span: b.span, Numbers: b.numbers}
	for _, c := range b.changes {
		w.Changes = append(w.Changes, c.bytes)
	}
	return w
}

func (p *spreader) newBatchLocked(state string, origin uint64, numbers wire.Numbers) *batch {
	p.serial++
	return p.emptyCopyLocked(&batch{state: state, origin: origin, numbers: numbers, serial: p.serial}, 0)
}

func (p *spreader) emptyCopyLocked(b *batch, span uint64) *batch {
	p.open[b.serial]++
	p.memory.Force(batchCost)
	return &batch{state: b.state, origin: b.origin, numbers: b.numbers, span: span, serial: b.serial}
}

func (p *spreader) releaseLocked(b *batch) {
	for _, c := range b.changes {
		p.unholdLocked(c)
	}
	p.memory.Release(batchCost)
	p.open[b.serial]--
	if p.open[b.serial] == 0 {
		delete(p.open, b.serial)
	}
	p.settled.Notify()
}

func (p *spreader) putLocked(b *batch, c *change) {
	p.holdLocked(c)
	b.changes = append(b.changes, c)
	b.size += len(c.bytes)
}

func (p *spreader) replaceLocked(b *batch, index int, c *change) {
	old := b.changes[index]
	p.holdLocked(c)
	p.unholdLocked(old)
	b.changes[index] = c
	b.size += len(c.bytes) - len(old.bytes)
}

func (p *spreader) holdLocked(c *change) {
	if c.holders == 0 {
		p.memory.Force(len(c.bytes) + len(c.key))
	}
	c.holders++
	p.memory.Force(changeCost)
}

func (p *spreader) unholdLocked(c *change) {
	c.holders--
	p.memory.Release(changeCost)
	if c.holders == 0 {
		p.memory.Release(len(c.bytes) + len(c.key))
	}
}

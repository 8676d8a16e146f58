package share

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// inbox has the changes that wait for a state's Merge. Connections serve all states, so they never wait for it.
type inbox struct {
	mu       sync.Mutex
	changed  await.Notifier
	waiting  []arrival // the first is being merged
	memory   budget.Account
	arriving int // batches of which some parts have come
	isClosed bool
}

type arrival struct {
	wire.Batch
	peer string
	at   time.Time
	cost int
}

// receive queues a peer's changes. Without memory for them it drops them, and the ledger shows that.
func (sh *Shared) receive(b wire.Batch, peer string) {
	a := arrival{Batch: b, peer: peer, at: time.Now(), cost: batchCost + changeCost*len(b.Changes)}
	for _, change := range b.Changes {
		a.cost += len(change)
	}
	if s := sh.sharer; !sh.inbox.push(a) {
		s.count(&s.stats.Dropped, 1)
		s.log.Warn("changes to a shared state arrive faster than they are merged; the missed changes will be fetched later", "state", sh.name)
	}
}

func (in *inbox) push(a arrival) (ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.isClosed {
		// Nobody needs the changes any more, so they do not count as dropped.
		return true
	}
	if !in.memory.Take(a.cost) {
		return false
	}
	in.waiting = append(in.waiting, a)
	in.changed.Notify()
	return true
}

// mergeArrivals empties the inbox until the sharing ends.
func (sh *Shared) mergeArrivals() {
	in := &sh.inbox
	in.mu.Lock()
	defer in.mu.Unlock()
	for sh.ctx.Err() == nil && in.changed.Await(&in.mu, sh.ctx.Done(), nil, func() bool { return len(in.waiting) > 0 }) {
		a := in.waiting[0]
		in.mu.Unlock()
		sh.mergeBatch(a.Batch, a.peer)
		in.mu.Lock()
		in.waiting[0] = arrival{}
		in.waiting = in.waiting[1:]
		in.memory.Release(a.cost)
		in.changed.Notify()
	}
	in.waiting, in.isClosed = nil, true
	in.memory.Release(in.memory.Held())
}

// mergeBatch reports whether the state has taken all changes. One that it rejects counts too: a fetch would not help.
func (sh *Shared) mergeBatch(b wire.Batch, peer string) bool {
	merged := 0
	for _, change := range b.Changes {
		if sh.merge(bytes.Clone(change), peer) == nil { // the state may keep it, and should not keep its whole frame
			merged++
		}
	}
	sh.sharer.count(&sh.sharer.stats.Received, merged)
	if b.To == 0 {
		// The batch has no numbers: it has come from or through an earlier release.
		sh.stamp(&sh.lastUncounted)
	} else {
		sh.stamp(&sh.lastChange)
		sh.ledger.add(b.Origin, b.Numbers)
	}
	return merged == len(b.Changes)
}

func (in *inbox) noteArriving(batches int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.arriving += batches
}

// isBehind reports whether changes have begun to arrive, and take their time.
func (in *inbox) isBehind() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.arriving > 0 || len(in.waiting) > 0 && time.Since(in.waiting[0].at) >= settleTime
}

// awaitMerged gives the changes that wait up to lateTime.
func (in *inbox) awaitMerged(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lateTime)
	defer cancel()
	in.mu.Lock()
	defer in.mu.Unlock()
	in.changed.Await(&in.mu, ctx.Done(), nil, func() bool { return len(in.waiting) == 0 })
}

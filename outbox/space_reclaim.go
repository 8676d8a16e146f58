package outbox

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const (
	// shrinkGain is the minimum expected saving for which the file is compacted.
	shrinkGain = 256 << 10

	// entryBytes is a generous estimate of the size of a delayed job's index entry or a receiver's state.
	entryBytes = 256

	// moveBytes limits the size of the dead letters that one commit moves, unless a single one is larger. A commit
	// cannot reuse the pages that it frees, so a larger step would need more free space.
	moveBytes = 64 << 10

	// movesInClose limits the commits that move dead letters during Close. A full outbox would need thousands.
	movesInClose = 16
)

// reclaimBackoff sets the delays before reclaim runs. The initial delay avoids compacting an outbox that is only
// briefly empty. The delay grows while reclaim fails, because each failed commit verifies the whole file.
var reclaimBackoff = await.Backoff{Min: 2 * time.Second, Max: time.Minute}

// needsReclaim reports whether reclaim has work to do. Only the committing goroutine may call either method.
func (o *Outbox) needsReclaim() bool { return o.tombstones > 0 || o.oversized() }

func (o *Outbox) oversized() bool {
	content := o.used + o.deadSize + o.resultsSize + o.keysSize + int64(len(o.queues)+int(o.delayed))*entryBytes
	return o.fileSize > 3*content+shrinkGain
}

// reclaim deletes the records under tombstones and then compacts the file, as far as free space allows. It reports
// whether it made progress without any failure.
//
// Each failed commit verifies the whole file, so erasing and moving each stop at their first failure.
func (o *Outbox) reclaim(interrupt func() bool) (progress bool) {
	nodes := o.nodesWithTombstones()
	if len(nodes) > 0 { // rotate, so that one failing receiver cannot starve the others
		o.reclaimRounds++
		first := o.reclaimRounds % len(nodes)
		nodes = slices.Concat(nodes[first:], nodes[:first])
	}
	erased, eraseErr := o.eraseAllGone(nodes)
	moved, moveErr := o.moveAllDeadLetters(nodes, interrupt)
	progress = (erased || moved) && eraseErr == nil && moveErr == nil
	if o.tombstones > 0 || !o.oversized() {
		return progress
	}
	// Let Shrink release the file's unused pages only if no messages are waiting. Without those pages, each commit
	// needs free disk space, which another process may take first.
	size, err := o.store.Shrink(o.pending == 0 && o.delayed == 0)
	if err != nil {
		o.quiet.Warn("cannot shrink the file yet", slog.Any("err", err))
		return progress
	}
	o.log.Debug("the file was shrunk", slog.Int64("from", o.fileSize), slog.Int64("to", size))
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fileSize = size
	return !o.oversized()
}

// reclaimOnClose runs reclaim for a limited number of steps. The rest is done after the next Open.
func (o *Outbox) reclaimOnClose() {
	moves := 0
	o.reclaim(func() bool {
		moves++
		return moves == movesInClose
	})
}

func (o *Outbox) eraseAllGone(nodes []string) (changed bool, err error) {
	for _, node := range nodes {
		erased, err := o.reclaimStep(func(c *change) bool { return c.eraseGone(node) })
		if err != nil {
			return changed, err
		}
		changed = changed || erased
	}
	return changed, nil
}

func (o *Outbox) moveAllDeadLetters(nodes []string, interrupt func() bool) (changed bool, err error) {
	for _, node := range nodes {
		for {
			moved, err := o.reclaimStep(func(c *change) bool { return c.moveDeadLetters(node) })
			if err != nil {
				return changed, err
			}
			if !moved {
				break
			}
			changed = true
			if interrupt() {
				return true, nil
			}
		}
	}
	return changed, nil
}

func (o *Outbox) hasWaiters() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.ops) > 0 || o.closed
}

func (o *Outbox) nodesWithTombstones() (nodes []string) {
	_ = o.view(func(tx kv.Tx) error { // the next commit reports the error
		for l := range tombstones(tx, ID{}) {
			nodes = append(nodes, l.node)
		}
		return nil
	})
	return slices.Compact(nodes)
}

var errNoWork = errors.New("nothing to tidy")

func (o *Outbox) reclaimStep(step func(*change) (changed bool)) (changed bool, err error) {
	err = o.commit(func(c *change) error {
		c.inPlace = false
		if !step(c) {
			return errNoWork
		}
		return nil
	})
	if errors.Is(err, errNoWork) {
		return false, nil
	}
	if err != nil && !errors.Is(err, ErrDiskFull) && !o.isDeposed(err) {
		store.LogWriteError(o.quiet.Error, o.quiet, err)
	}
	return err == nil, err
}

func (c *change) eraseGone(node string) (changed bool) {
	var gone []rangeTombstone
	for l := range tombstones(c.tx, ID{Node: node}) {
		if l.node != node {
			break
		}
		if l.reason == 0 {
			gone = append(gone, l)
		}
	}
	dead := c.tx.Bucket(bucketDeadLetters)
	for _, l := range gone {
		for _, s := range slices.Collect(l.records(c.tx)) {
			c.erase(s)
		}
		var letters [][]byte
		for k := range dead.Pairs(idKey(ID{node, l.first})) {
			if id, _ := parseIDKey(k); id.Node != node || id.Seq > l.last {
				break
			}
			letters = append(letters, k)
		}
		for _, k := range letters {
			dead.Delete(k)
		}
		c.deleteTombstone(l)
	}
	return len(gone) > 0
}

func (c *change) moveDeadLetters(node string) (changed bool) {
	for size := 0; size < moveBytes; changed = true {
		l, ok := c.firstDeadRange(node)
		if !ok {
			break
		}
		id := ID{node, l.first}
		c.uncover(id)
		s := queued(c.tx, id)
		size += int(store.Cost(len(s.value)))
		if s.value != nil { // the record may be missing from a salvaged file
			c.erase(s)
			c.storeDeadLetter(id, l.letter(s))
		}
	}
	return changed
}

func (c *change) firstDeadRange(node string) (rangeTombstone, bool) {
	for l := range tombstones(c.tx, ID{Node: node}) {
		if l.node != node || l.reason != 0 {
			return l, l.node == node
		}
	}
	return rangeTombstone{}, false
}

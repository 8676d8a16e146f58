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
	// shrinkGain is the least that shrinking the file must be expected to free.
	shrinkGain = 256 << 10

	// entryBytes is the most that the index of a delayed job or the state of a receiver usually takes.
	entryBytes = 256

	// moveBytes bounds the dead letters that one commit moves, unless it is one letter. A commit
	// cannot use the pages that it frees, so a larger step would need more room.
	moveBytes = 64 << 10

	// movesInClose bounds such commits in Close. A full outbox of dead letters takes thousands.
	movesInClose = 16
)

// reclaimBackoff are the waits before the file is tidied. The first spares an outbox that is empty only
// between two messages. They grow while tidying fails, since each failed commit verifies the whole file.
var reclaimBackoff = await.Backoff{Min: 2 * time.Second, Max: time.Minute}

// needsReclaim reports whether tidy has work. Like tidy, it belongs to the committing goroutine.
func (o *Outbox) needsReclaim() bool { return o.tombstones > 0 || o.oversized() }

// oversized reports whether most of the file is unused.
func (o *Outbox) oversized() bool {
	content := o.used + o.deadSize + o.resultsSize + o.keysSize + int64(len(o.queues)+int(o.delayed))*entryBytes
	return o.fileSize > 3*content+shrinkGain
}

// reclaim clears tombstones away and then shrinks the file, as far as there is room for that. After
// each step that moves dead letters it asks interrupt whether to stop. It reports whether it made
// progress and nothing failed.
//
// Each failed commit verifies the whole file, so erasing and moving each end at their first failure.
func (o *Outbox) reclaim(interrupt func() bool) (progress bool) {
	nodes := o.nodesWithTombstones()
	if len(nodes) > 0 { // no receiver is always behind one that fails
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
	// Once its unused pages are given back, the file needs room for each commit. Another writer
	// may take that room first, so this is risked only when no delivery depends on it.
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

// reclaimOnClose is a tidy of bounded length. The next Outbox does the rest.
func (o *Outbox) reclaimOnClose() {
	moves := 0
	o.reclaim(func() bool {
		moves++
		return moves == movesInClose
	})
	if o.tombstones > 0 {
		o.log.Warn("cleanup after a full disk is incomplete and resumes at the next start; until then, an older release would misread the file")
	}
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

// hasWaiters reports whether an op or Close waits for the committing goroutine.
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

// reclaimStep commits what step changes, and reports whether it had work.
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

// eraseGone deletes the records of node that are gone.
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

// moveDeadLetters moves some dead letters of node from its queue to the other dead letters.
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
		if s.value != nil { // a salvaged file may lack it
			c.erase(s)
			c.storeDeadLetter(id, l.letter(s))
		}
	}
	return changed
}

// firstDeadRange returns node's first range tombstone whose records are dead letters.
func (c *change) firstDeadRange(node string) (rangeTombstone, bool) {
	for l := range tombstones(c.tx, ID{Node: node}) {
		if l.node != node || l.reason != 0 {
			return l, l.node == node
		}
	}
	return rangeTombstone{}, false
}

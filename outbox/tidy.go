package outbox

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	// shrinkGain is the least that shrinking the file must be expected to free.
	shrinkGain = 256 << 10

	// entryBytes is the most that a key with its index, or the state of a receiver, usually takes.
	entryBytes = 256

	// moveBytes bounds the dead letters that one commit moves, unless it is one letter. A commit
	// cannot use the pages that it frees, so a larger step would need more room.
	moveBytes = 64 << 10
)

// tidyPauses are the waits before the file is tidied. The first spares an outbox that is empty only
// between two messages. They grow while tidying fails, since each failed commit verifies the whole file.
var tidyPauses = await.Backoff{Min: 2 * time.Second, Max: time.Minute}

// untidy reports whether tidy has work. Like tidy, it belongs to the committing goroutine.
func (o *Outbox) untidy() bool { return o.leftovers > 0 || o.oversized() }

// oversized reports whether most of the file is unused.
func (o *Outbox) oversized() bool {
	content := o.used + o.deadSize + int64(o.keys+len(o.queues))*entryBytes
	return o.fileSize > 3*content+shrinkGain
}

// tidy clears leftovers away and then shrinks the file, as far as there is room for that. It
// reports whether it made progress.
func (o *Outbox) tidy() (progress bool) {
	for _, node := range o.nodesWithLeftovers() {
		progress = o.tidyStep(func(c *change) bool { return c.eraseGone(node) }) || progress
		for o.tidyStep(func(c *change) bool { return c.moveLetters(node) }) {
			progress = true
			if o.hasOps() {
				return true
			}
		}
	}
	if o.leftovers > 0 || !o.oversized() {
		return progress
	}
	// Once its unused pages are given back, the file needs room for each commit. Another writer
	// may take that room first, so this is risked only when no delivery depends on it.
	size, err := o.store.shrink(o.pending == 0)
	if err != nil {
		o.quiet.Warn("the file keeps its size for now", slog.Any("err", err))
		return progress
	}
	o.log.Debug("the file was shrunk", slog.Int64("from", o.fileSize), slog.Int64("to", size))
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fileSize = size
	return !o.oversized()
}

func (o *Outbox) hasOps() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.ops) > 0
}

func (o *Outbox) nodesWithLeftovers() (nodes []string) {
	_ = o.store.view(func(tx *bbolt.Tx) error { // the next commit reports the error
		for l := range leftovers(tx, ID{}) {
			nodes = append(nodes, l.node)
		}
		return nil
	})
	return slices.Compact(nodes)
}

var errNoWork = errors.New("nothing to tidy")

// tidyStep commits what step changes, and reports whether it had work and room.
func (o *Outbox) tidyStep(step func(*change) (changed bool)) bool {
	err := o.commit(func(c *change) error {
		c.inPlace = false
		if !step(c) {
			return errNoWork
		}
		return nil
	})
	if err != nil && !errors.Is(err, errNoWork) && !errors.Is(err, ErrDiskFull) {
		o.quiet.Error("writing to disk failed", slog.Any("err", err))
	}
	return err == nil
}

// eraseGone deletes the records of node that are gone.
func (c *change) eraseGone(node string) (changed bool) {
	var gone []leftover
	for l := range leftovers(c.tx, ID{Node: node}) {
		if l.node != node {
			break
		}
		if l.reason == 0 {
			gone = append(gone, l)
		}
	}
	dead := c.tx.Bucket(bucketAside)
	for _, l := range gone {
		for _, s := range slices.Collect(l.records(c.tx)) {
			c.erase(s)
		}
		var letters [][]byte
		for k := range pairs(dead, idKey(ID{node, l.first})) {
			if id, _ := parseIDKey(k); id.Node != node || id.Seq > l.last {
				break
			}
			letters = append(letters, k)
		}
		for _, k := range letters {
			must(dead.Delete(k))
		}
		c.deleteLeftover(l)
	}
	return len(gone) > 0
}

// moveLetters moves some dead letters of node from its queue to the other dead letters.
func (c *change) moveLetters(node string) (changed bool) {
	for size := 0; size < moveBytes; changed = true {
		l, ok := c.firstLetters(node)
		if !ok {
			break
		}
		id := ID{node, l.first}
		c.uncover(id)
		s := queued(c.tx, id)
		size += int(cost(len(s.value)))
		if s.value != nil { // a salvaged file may lack it
			c.erase(s)
			c.storeLetter(id, l.letter(s))
		}
	}
	return changed
}

// firstLetters returns the first leftover of node that stands for dead letters.
func (c *change) firstLetters(node string) (leftover, bool) {
	for l := range leftovers(c.tx, ID{Node: node}) {
		if l.node != node || l.reason != 0 {
			return l, l.node == node
		}
	}
	return leftover{}, false
}

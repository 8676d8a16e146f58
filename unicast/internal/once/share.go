package once

import (
	"cmp"
	"iter"
	"slices"
	"time"
)

// share is what something that is remembered of a sender takes of the room for all.
type share struct {
	from string
	used time.Time
	size int
}

// excess picks entries to evict until limit remains: oldest first, from the senders that use most.
// A sender below 1/64 of limit counts as using that much. Otherwise many senders that came once,
// long ago, would evict the latest entries of the few busy ones.
func excess[V any](all iter.Seq[V], limit int, of func(V) share) (oldest []V) {
	type entry struct {
		share
		v   V
		sum int // of its sender's, from the latest to this one
	}
	var entries []*entry // that are quick to sort
	for v := range all {
		entries = append(entries, &entry{share: of(v), v: v})
	}
	slices.SortFunc(entries, func(a, b *entry) int { return b.used.Compare(a.used) })
	sums := make(map[string]int)
	for _, o := range entries {
		sums[o.from] += o.size
		o.sum = max(sums[o.from], limit/64)
	}
	slices.SortStableFunc(entries, func(a, b *entry) int { return cmp.Compare(a.sum, b.sum) })
	for _, o := range entries {
		limit -= o.size
		if limit < 0 {
			oldest = append(oldest, o.v)
		}
	}
	return oldest
}

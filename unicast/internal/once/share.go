package once

import (
	"cmp"
	"iter"
	"slices"
	"time"
)

type share struct {
	from string
	used time.Time
	size int
}

// excess selects the entries to evict so that their remaining total size is at most limit. It takes the oldest entries
// of the senders that use the most. Every sender counts as using at least 1/64 of limit, so that many old one-time
// senders cannot displace the latest entries of a few busy ones.
func excess[V any](all iter.Seq[V], limit int, of func(V) share) (oldest []V) {
	type entry struct {
		share
		v   V
		sum int // total size of this entry and the sender's newer entries
	}
	var entries []*entry // pointers are faster to sort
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

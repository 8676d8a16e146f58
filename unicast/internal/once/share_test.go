package once

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestEvictionTakesTheOldestEntriesOfTheLargestSenders(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		limit := rapid.SampledFrom([]int{0, 10, 64, 200, 640}).Draw(t, "limit")

		// The entries are listed from newest to oldest. An entry's usage includes the newer entries of its sender.
		var entries []share
		usage, totals := make(map[share]int), make(map[string]int)
		for age := range rapid.IntRange(0, 60).Draw(t, "entries") {
			e := share{
				from: string(rapid.RuneFrom([]rune("aabcdefghijklmnop")).Draw(t, "sender")),
				used: time.Unix(int64(-age), 0),
				size: rapid.SampledFrom([]int{1, 2, 5, 40}).Draw(t, "size"),
			}
			totals[e.from] += e.size
			entries, usage[e] = append(entries, e), max(totals[e.from], limit/64)
		}
		shuffled := rapid.Permutation(entries).Draw(t, "order")
		got := excess(slices.Values(shuffled), limit, func(e share) share { return e })

		// The model evicts one entry at a time.
		var want []share
		for totalSize(entries) > limit {
			victim := 0
			for i, e := range entries {
				if usage[e] >= usage[entries[victim]] {
					victim = i
				}
			}
			want = slices.Insert(want, 0, entries[victim])
			entries = slices.Delete(entries, victim, victim+1)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got the evictions %v, want %v", got, want)
		}
	})
}

func totalSize(entries []share) (total int) {
	for _, e := range entries {
		total += e.size
	}
	return total
}

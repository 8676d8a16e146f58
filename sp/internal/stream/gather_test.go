package stream

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyFloodsPause(t *testing.T) {
	const others = floodWriters - 1
	for name, c := range map[string]struct {
		others, writes, limit, queued int
		pauses                        time.Duration // how many of the two calls pause
	}{
		"flood to several":  {others, floodWrites, floodQueue, InPlace, 2},
		"sender that waits": {others, floodWrites, floodQueue, InPlace - 1, 1},
		"single flood":      {0, floodWrites, floodQueue, InPlace, 0},
		"burst":             {others, floodWrites - 1, floodQueue, InPlace, 0},
		"small queue":       {others, floodWrites, floodQueue - 1, InPlace, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			gatherers.Add(int32(c.others))
			defer gatherers.Add(-int32(c.others))
			w, began := &Writer{limit: c.limit, allowed: c.limit, accepted: uint64(c.queued)}, time.Now()
			w.gather(c.writes)
			w.gather(c.writes)
			if got, want := time.Since(began), c.pauses*gatherTime; got != want {
				t.Errorf("%s: paused for %v, want %v", name, got, want)
			}
		})
	}
}

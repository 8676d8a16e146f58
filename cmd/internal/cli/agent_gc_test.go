package cli

import (
	"testing"
	"time"
)

func TestOnlyABusyAgentWithASmallHeapCollectsLessOften(t *testing.T) {
	now := time.Now()
	p := gcPacer{since: now}
	var allocated uint64
	for _, step := range []struct {
		name            string
		after           time.Duration
		newMiB, liveMiB uint64
		want            int
	}{
		{"the start", 100 * time.Millisecond, 8, 2, 100},
		{"idle", time.Minute, 4, 2, 100},
		{"busy", time.Second, 50, 2, 400},
		{"a larger heap", time.Millisecond, 1, 12, 200},
		{"a large heap", time.Millisecond, 1, 100, 100},
		{"a small heap again", time.Second, 50, 2, 400},
		{"idle again", 2 * time.Minute, 10, 2, 100},
	} {
		now, allocated = now.Add(step.after), allocated+step.newMiB<<20
		if got := p.percentAt(now, allocated, step.liveMiB<<20); got != step.want {
			t.Errorf("%s: GOGC is %d, want %d", step.name, got, step.want)
		}
	}
}

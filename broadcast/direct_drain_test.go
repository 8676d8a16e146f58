package broadcast

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestDrainWaitsOnlyWhileThatIsWorthwhile(t *testing.T) {
	calls := func(delay time.Duration) directState {
		return directState{link: link{blocksDatagrams: true, delay: delay}}
	}
	silent, failed := directState{link: link{isSilent: true}}, directState{isFailed: true}
	for name, c := range map[string]struct {
		members  []directState
		timeout  time.Duration
		wantTook time.Duration
		wantLost int
	}{
		"all acknowledge":         {[]directState{calls(10 * ms), calls(60 * ms)}, time.Hour, 120 * ms, 0},
		"slow but steady member":  {[]directState{calls(810 * ms)}, time.Hour, 1620 * ms, 0},
		"one member is silent":    {[]directState{calls(50 * ms), silent}, time.Hour, 400 * ms, 0},
		"one member is failed":    {[]directState{calls(10 * ms), failed}, time.Hour, 20 * ms, 0},
		"all members are silent":  {[]directState{silent, silent, failed}, time.Hour, time.Second, 3},
		"silent high-latency one": {[]directState{{link: link{isSilent: true, knownRoundTrip: 100 * ms}}}, time.Hour, 1200 * ms, 3},
		"all members are failed":  {[]directState{failed}, time.Hour, 0, 3},
		"no other member":         {nil, time.Hour, 0, 0},
		"the context expires":     {[]directState{calls(100 * ms)}, 130 * ms, 130 * ms, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, nodes := startDirect(t, 1+len(c.members))
				sender := nodes[0]
				for i, member := range c.members {
					nodes[1+i].change(func(s *directState) { *s = member })
				}
				sender.send(3, 0) // the first message is one batch, and the others are a second
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				start := time.Now()
				sender.consumer.Drain(ctx)
				if took, lost := time.Since(start), sender.snapshot().dropped; took != c.wantTook || lost != c.wantLost {
					t.Errorf("took %v and lost %d messages, want %v and %d", took, lost, c.wantTook, c.wantLost)
				}
				sender.all.Close()
				if lost := sender.snapshot().dropped; lost != c.wantLost {
					t.Errorf("after Close, %d messages count as lost, want still %d", lost, c.wantLost)
				}
			})
		})
	}
}

func TestCloseWaitsUpToASecondForTheMembers(t *testing.T) {
	for delay, want := range map[time.Duration]int{400 * ms: 3, 800 * ms: 1} {
		synctest.Test(t, func(t *testing.T) {
			_, nodes := startDirect(t, 2)
			nodes[1].setLink(link{blocksDatagrams: true, delay: delay})
			nodes[0].send(3, 0)
			start := time.Now()
			nodes[0].all.Close()
			if got, took, wantTook := nodes[1].handled(), time.Since(start), min(2*delay, time.Second); got != want || took != wantTook {
				t.Errorf("delivered %d messages in %v, want %d in %v", got, took, want, wantTook)
			}
		})
	}
}

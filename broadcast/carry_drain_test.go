package broadcast

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestDrainWaitsOnlyWhileThatIsWorthwhile(t *testing.T) {
	calls := func(delay time.Duration) portState {
		return portState{link: link{blocksDatagrams: true, delay: delay}}
	}
	silent, failed := portState{link: link{isSilent: true}}, portState{isFailed: true}
	for name, c := range map[string]struct {
		members  []portState
		timeout  time.Duration
		wantTook time.Duration
		wantLost int
	}{
		"all acknowledge":         {[]portState{calls(10 * ms), calls(60 * ms)}, time.Hour, 120 * ms, 0},
		"slow but steady member":  {[]portState{calls(810 * ms)}, time.Hour, 1620 * ms, 0},
		"one member is silent":    {[]portState{calls(50 * ms), silent}, time.Hour, 400 * ms, 0},
		"one member is failed":    {[]portState{calls(10 * ms), failed}, time.Hour, 20 * ms, 0},
		"all members are silent":  {[]portState{silent, silent, failed}, time.Hour, time.Second, 3},
		"silent high-latency one": {[]portState{{link: link{isSilent: true, knownRoundTrip: 100 * ms}}}, time.Hour, 1200 * ms, 3},
		"all members are failed":  {[]portState{failed}, time.Hour, 0, 3},
		"no other member":         {nil, time.Hour, 0, 0},
		"the context expires":     {[]portState{calls(100 * ms)}, 130 * ms, 130 * ms, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, nodes := startNodes(t, 1+len(c.members))
				sender := nodes[0]
				for i, member := range c.members {
					nodes[1+i].change(func(s *portState) { s.link, s.isFailed = member.link, member.isFailed })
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
			_, nodes := startNodes(t, 2)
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

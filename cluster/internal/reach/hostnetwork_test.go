package reach

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestHostNetworkReportsOnlyChanges(t *testing.T) {
	var isReported bool
	h := &hostNetwork{onChange: func() { isReported = true }}
	for i, step := range []struct {
		description []string
		isChange    bool
	}{
		{[]string{"cable"}, true},
		{[]string{"cable"}, false},
		{[]string{"radio"}, true},
		{nil, true},
		{nil, true},
	} {
		isReported = false
		h.noteReport(step.description)
		if isReported != step.isChange {
			t.Errorf("step %d reported a change: got %v, want %v", i, isReported, step.isChange)
		}
	}
}

func TestNoNotificationIsIgnoredOnAMemberOrAfterTheWatchHasStopped(t *testing.T) {
	for state, isWatched := range map[reachState]bool{dialable: true, undialable: false} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.enter(state)
			f.host.isWatched = func() bool { return isWatched }
			f.host.peers = nil // describing the real network would panic
			notifications := make(chan struct{})
			f.Go(func() { f.host.run(notifications) })
			notifications <- struct{}{}
			notifications <- struct{}{}
			f.wantEvents("network change", "network change")
		})
	}
}

func (f *fixture) startPolling() {
	awaitPoll := f.host.polls()
	f.Go(func() {
		for awaitPoll() {
			f.note("poll")
		}
	})
}

func TestOnlyAnUnwatchedLeafThatSavesPowerPollsSlowly(t *testing.T) {
	const fast, slow = "500ms 1s 1.5s 2s", "2s"
	for name, c := range map[string]struct {
		state                reachState
		savePower, isWatched bool
		want                 string
	}{
		"saves power": {undialable, true, false, slow},
		"watched":     {undialable, true, true, fast},
		"other leaf":  {undialable, false, false, fast},
		"member":      {dialable, true, false, fast},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.enter(c.state)
			f.host.savePower = c.savePower
			f.host.isWatched = func() bool { return c.isWatched }
			f.startPolling()
			synctest.Sleep(2 * time.Second)
			f.wantTimes("poll", c.want)
		})
	}
}

func TestWatchedHostIsPolledFrequentlyOnlyAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.host.isWatched = func() bool { return true }
		f.startPolling()
		synctest.Sleep(30 * time.Second)
		equal(t, "polls until 7.5 s after the start", len(f.takeEvents()), 15)
		synctest.Sleep(100 * time.Second)
		f.wantTimes("poll", "1m0s 2m0s")
		f.takeEvents()
		f.host.noteReport(nil)
		synctest.Sleep(30 * time.Second)
		equal(t, "polls until 7.5 s after the change", len(f.find("poll")), 15)
	})
}

package jobs

import (
	"slices"
	"testing"
	"time"
)

// assign returns the attempt of a new call.
func (g *fakeGroup) assign(q *Queue) *Attempt {
	j := &Job{Deadline: time.Now().Add(time.Hour)}
	if err := q.Next(j, g.waitAMinute); err != nil {
		g.Fatal(err)
	}
	return &j.Attempt
}

func TestHungMemberGetsOneTrialAfterEachBackoff(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("healthy", 100)
		g.join("hung", 100)
		q, last := g.queue("topic"), time.Now()
		var gaps []int
		for range 7000 {
			a := g.assign(q)
			took, result := 25*time.Millisecond, &Result{Verdict: Answered, Capacity: 100}
			if a.Member() == "hung" {
				took, result.Verdict = 200*time.Millisecond, TimedOut
				gaps, last = append(gaps, int(time.Since(last).Seconds())), time.Now()
			}
			time.AfterFunc(took, func() { q.Finish(a, result) })
			sleep(10 * time.Millisecond)
		}
		afterFirstPause := gaps[max(slices.Index(gaps, 1), 0):]
		if !slices.Equal(afterFirstPause, []int{1, 4, 16, 20, 20}) {
			g.Errorf("got %v seconds between the calls to the hung member, want them to end in 1, 4, 16, 20, 20", gaps)
		}
	})
}

func TestTimeoutIsBlamedOnlyOnASilentMemberThatHadTime(t *testing.T) {
	const usual = 40 * time.Millisecond
	now := time.Now()
	for name, c := range map[string]struct {
		member       breaker
		took, waited time.Duration
		want         bool
	}{
		"silent":         {took: 2 * usual, want: true},
		"short deadline": {took: usual},
		"slower member":  {took: 2 * usual, member: breaker{replyTime: 2 * usual}},
		"other replies":  {took: 2 * usual, member: breaker{repliedAt: now.Add(-usual)}},
		"long queue":     {took: 2 * usual, waited: usual},
	} {
		q, a := &Queue{typical: usual}, &Attempt{to: &memberView{breaker: c.member}, begun: now.Add(-c.took), waited: c.waited}
		if got := q.suggestsHangLocked(a, now); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestInconclusiveTrialIsRepeated(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 100)
		q := g.queue("topic")
		g.assign(q).to.hangs = true
		first, concurrent := g.assign(q), g.assign(q)
		q.Finish(first, &Result{Verdict: Unsent})
		if !first.isTrial || concurrent.isTrial || !g.assign(q).isTrial {
			g.Error("want one trial at a time")
		}
	})
}

func TestFrequentTimeoutsRaiseTheThreshold(t *testing.T) {
	q, w := new(Queue), new(memberView)
	for _, c := range []struct{ timeouts, least, most int }{{1, 20, 40}, {0, hangAfter, hangAfter}} {
		for range 200 {
			w.misses = c.timeouts
			q.recordReplyLocked(w, time.Millisecond, time.Now())
		}
		if got := q.hangThresholdLocked(); got < c.least || got > c.most {
			t.Errorf("with %d timeouts per reply: got threshold %d, want %d to %d", c.timeouts, got, c.least, c.most)
		}
	}
}

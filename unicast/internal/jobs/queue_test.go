package jobs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/unicast/internal/peer"
)

func TestFreeMembersGetEqualShares(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("small", 1)
		g.join("large", 100)
		g.runSeries(20, Job{})
		g.wantHandled("small", 10)
		g.wantHandled("large", 10)
	})
}

func TestWaitingJobsStartInOrderWithoutPolling(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m := g.join("a", 1)
		for i, label := range strings.Split("abcdef", "") {
			go g.run(Job{Costly: i%2 == 1}, label, time.Second)
			sleep(10 * time.Millisecond)
		}
		sleep(6 * time.Second)
		g.wantHandled("a", 6)
		if g.order() != "abcdef" || m.attempts.Load() != 6 {
			g.Errorf("got order %s after %d attempts, want abcdef after 6", g.order(), m.attempts.Load())
		}
	})
}

func TestWaitingJobTakesTheFirstFreeSlotOfAnyMember(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		for i := range 10 {
			g.join(strconv.Itoa(i), 0)
		}
		go g.run(Job{}, "", 0)
		sleep(time.Second)
		g.member("9").Resize(1)
		sleep(5 * memberRTT)
		g.wantHandled("9", 1)
		for name, m := range g.workers {
			if _, waiting := m.Load(); waiting != 0 {
				g.Errorf("the sender still waits at member %s", name)
			}
		}
	})
}

func TestSurplusReservationIsReleased(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		a, b := g.join("a", 0), g.join("b", 0)
		go g.run(Job{}, "", 0)
		sleep(time.Second)
		a.Resize(1)
		b.Resize(1)
		sleep(5 * memberRTT)
		if a.Capacity(0) != 1 || b.Capacity(0) != 1 {
			g.Errorf("the members have %d and %d free slots, want one each", a.Capacity(0), b.Capacity(0))
		}
	})
}

func TestLargeJobIsNotSentWithoutAReservation(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m := g.join("a", 0)
		err := g.run(Job{Size: LargeJob + 1}, "", 0)
		if !errors.Is(err, peer.ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
			g.Errorf("got %v, want a timeout because the members are busy", err)
		}
		sleep(5 * memberRTT)
		if _, waiting := m.Load(); waiting != 0 || m.attempts.Load() != 0 {
			g.Errorf("%d tickets remain after %d attempts, want none of either", waiting, m.attempts.Load())
		}
	})
}

func TestFailingMemberIsPausedUntilItRecovers(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("good", 1)
		bad := g.join("bad", 1)
		bad.failing.Store(true)
		g.runSeries(40, Job{})
		g.wantHandled("bad", pauseAfter)

		bad.failing.Store(false)
		sleep(minPause)
		g.runSeries(10, Job{})
		g.wantHandled("bad", pauseAfter+5)
	})
}

func TestJobsThatFailEverywherePauseNoMember(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 1).failing.Store(true)
		g.join("b", 1).failing.Store(true)
		start := time.Now()
		g.runSeries(40, Job{})
		if took := time.Since(start); took >= minPause {
			g.Errorf("the jobs took %v, want less than minPause", took)
		}
	})
}

func TestUnreachableMemberGetsOnlyProbesUntilItResponds(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 1)
		b := g.join("b", 1)
		b.down.Store(true)
		g.runSeries(20, Job{})
		if attempts := b.attempts.Load(); attempts != 1 {
			g.Errorf("%d attempts at the unreachable member, want 1", attempts)
		}
		g.leave("a")
		if err := g.run(Job{}, "", 0); !errors.Is(err, errDown) {
			g.Errorf("got %v, want %v", err, errDown)
		}
		b.down.Store(false)
		g.runSeries(1, Job{})
	})
}

func TestOnlyAWaitingJobOutlastsAnEmptyGroup(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		expectFailureAfter := func(want time.Duration) {
			g.Helper()
			start := time.Now()
			if err := g.run(Job{Grace: 5 * time.Second}, "", 0); err != errNoMembers || time.Since(start) != want {
				g.Errorf("got %v after %v, want %v after %v", err, time.Since(start), errNoMembers, want)
			}
		}
		g.join("a", 0)
		time.AfterFunc(time.Second, func() { g.leave("a") })
		expectFailureAfter(6 * time.Second)
		expectFailureAfter(0)
	})
}

func TestAvoidedMemberIsLastResortAndExcludedMemberIsNeverUsed(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 1)
		b := g.join("b", 1)
		g.runSeries(4, Job{Avoid: []string{"a"}})
		g.wantHandled("a", 0)
		b.down.Store(true)
		g.runSeries(1, Job{Avoid: []string{"a"}})

		var j Job
		rejection := errors.New("too large")
		j.Exclude("a", rejection)
		time.AfterFunc(time.Second, func() { g.leave("b") })
		if err := g.run(j, "", 0); err != rejection {
			g.Errorf("got %v, want %v", err, rejection)
		}
	})
}

func TestJobWithAKeyWaitsForItsOwner(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 1)
		g.join("b", 1)
		owner := g.members[Owner(g.members, "key")].Name
		g.member(owner).Resize(0)
		go g.run(Job{Owned: true, OwnerKey: "key"}, "k", 0)
		sleep(time.Second)
		g.run(Job{}, "x", 0)
		g.leave(owner)
		sleep(time.Second)
		if g.order() != "xk" {
			g.Errorf("the order is %q, want the keyed job to run after its owner has left", g.order())
		}
	})
}

type readyCounter struct{ atomic.Int32 }

func (c *readyCounter) Ready() { c.Add(1) }

func TestSubmittedJobIsNotifiedOnce(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m, q := g.join("a", 0), g.queue("topic")
		withdrawn, served := &Job{Costly: true}, &Job{Costly: true}
		var ready readyCounter
		q.Submit(withdrawn, &ready)
		q.Submit(served, &ready)
		q.Withdraw(withdrawn, context.Canceled)
		m.Resize(1)
		sleep(5 * memberRTT)
		q.Withdraw(served, context.Canceled) // too late
		if ready.Load() != 2 || !errors.Is(q.Refusal(withdrawn), context.Canceled) || served.Err() != nil {
			g.Errorf("got %d notifications and the errors %v and %v, want 2, context.Canceled and nil", ready.Load(), withdrawn.Err(), served.Err())
		}
	})
}

func TestOnlyReachableMemberIsNotPaused(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("a", 1).down.Store(true)
		g.join("b", 1).failing.Store(true)
		start := time.Now()
		g.runSeries(2*pauseAfter, Job{})
		if took := time.Since(start); took >= minPause {
			g.Errorf("the jobs took %v, want less than minPause", took)
		}
	})
}

func TestIncompleteMemberListIsFetchedFirst(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("known", 0)
		g.join("unfetched", 1)
		g.members, g.unfetched = g.members[:1], g.members[1:]
		if _, ok := g.queue("topic").Submit(new(Job), new(readyCounter)); ok {
			g.Error("Submit accepted a job, although it cannot wait for the fetch")
		}
		g.runSeries(1, Job{})
		g.wantHandled("unfetched", 1)
	})
}

func TestTopicStopsSharingATicketWhenItGetsDedicatedSlots(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m := g.join("a", 0)
		var ready readyCounter
		// The job for "busy" is much older, so its queue asks again much later.
		g.queue("busy").Submit(&Job{Costly: true}, new(readyCounter))
		sleep(time.Minute)
		g.queue("other").Submit(&Job{Costly: true}, &ready)
		sleep(10 * memberRTT)
		m.dedicated.Store("other", &Slots{size: 1})
		sleep(2 * minSharing)
		if ready.Load() != 1 {
			g.Error("the job still waits behind the busy topic")
		}
	})
}

func TestRejectedJobWaitsForAReservation(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m, q := g.join("a", 0), g.queue("topic")
		earlier := g.assign(q)
		go g.run(Job{}, "", 0)
		sleep(time.Second)
		q.Finish(earlier, &Result{Verdict: Answered, Capacity: 10}) // another sender has since used this capacity
		sleep(time.Second)
		m.Resize(1)
		sleep(time.Second)
		g.wantHandled("a", 1)
		if n := m.attempts.Load(); n != 2 {
			g.Errorf("the job needed %d attempts, want 2", n)
		}
	})
}

// joinMany adds n members, named by their positions, and returns the Queue that run uses.
func (g *fakeGroup) joinMany(n, slots int) *Queue {
	for i := range n {
		g.join(strconv.Itoa(i), slots)
	}
	q := g.queue("topic")
	g.Cleanup(q.Release)
	return q
}

// begin assigns a job to a member without sending it.
func (g *fakeGroup) begin(q *Queue, j Job) *Attempt {
	g.Helper()
	if err := q.Next(&j, g.waitAMinute); err != nil {
		g.Fatal(err)
	}
	return &j.Attempt
}

func TestSearchForAFreeMemberStopsEarly(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		q := g.joinMany(1000, 1)
		g.begin(q, Job{})
		// The search probes every unreachable member that it visits.
		far := q.members[100]
		far.down = true
		g.begin(q, Job{})
		q.s.mu.Lock()
		defer q.s.mu.Unlock()
		if far.probing {
			g.Error("the search visited 100 idle members")
		}
	})
}

func TestLargeGroupGetsEqualShares(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.joinMany(100, 1)
		g.runSeries(300, Job{})
		for name := range g.workers {
			g.wantHandled(name, 3)
		}

		// A frequent key does not attract the other jobs to the neighbors of its owner.
		for range 990 {
			g.runSeries(1, Job{Owned: true, OwnerKey: "key"})
			g.runSeries(1, Job{})
		}
		delete(g.workers, g.members[Owner(g.members, "key")].Name)
		for name := range g.workers {
			g.wantHandled(name, 13)
		}
	})
}

func TestOnlyIdleMemberOfALargeGroupIsFound(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		q := g.joinMany(100, 10)
		var attempts []*Attempt
		for range 100 {
			attempts = append(attempts, g.begin(q, Job{}))
		}
		for _, a := range slices.Backward(attempts) {
			q.Finish(a, &Result{Verdict: Answered, Capacity: 10})
			if got := g.begin(q, Job{}).Member(); got != a.Member() {
				g.Fatalf("the job went to %s, want the idle member %s", got, a.Member())
			}
		}
	})
}

func TestOwnersAreHashedOncePerMembership(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		q := g.joinMany(20, 1)
		check := func(when string) {
			g.Helper()
			for i := range 100 {
				key := strconv.Itoa(i)
				a := g.begin(q, Job{Owned: true, OwnerKey: key})
				if got, want := slices.Index(q.members, a.to), Owner(g.members, key); got != want {
					g.Fatalf("%s: key %s went to member %d, want %d", when, key, got, want)
				}
			}
		}
		check("at first")
		g.leave("3")
		g.join("new", 1)
		check("after a member was replaced")
		for _, w := range q.members {
			w.Name += "?" // changes the owners if the names are hashed again
		}
		check("without a membership change")
	})
}

func TestLoneWaitingJobDoesNotSortTheMembers(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		q := g.joinMany(1000, 0)
		go g.run(Job{Costly: true}, "", 0)
		sleep(2 * memberRTT)
		q.s.mu.Lock()
		defer q.s.mu.Unlock()
		if allocs := testing.AllocsPerRun(10, func() { q.scheduleLocked(time.Now()) }); q.total != 1 || allocs > 0 {
			g.Errorf("got %v allocations with %d waiting jobs, want 0 with 1", allocs, q.total)
		}
	})
}

// BenchmarkCall measures the Queue's share of a call to an idle group.
func BenchmarkCall(b *testing.B) {
	for _, size := range []int{2, 1000} {
		for _, owned := range []bool{false, true} {
			b.Run(fmt.Sprintf("members=%d/owned=%t", size, owned), func(b *testing.B) {
				g := &fakeGroup{workers: make(map[string]*fakeMember)}
				for i := range size {
					g.join(fmt.Sprint("worker-", i), 1)
				}
				q := NewSender(Config{Host: g}).Queue(Key{Group: "workers"})
				for b.Loop() {
					j := Job{Owned: owned, OwnerKey: "key"}
					if err := q.Next(&j, nil); err != nil {
						b.Fatal(err)
					}
					q.Finish(&j.Attempt, &Result{Verdict: Answered, Capacity: 1})
					q.latest = nil // prevents a run, as a real round trip of a millisecond would
				}
			})
		}
	}
}

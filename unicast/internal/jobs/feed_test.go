package jobs

import (
	"strconv"
	"testing"
	"time"
)

// backlog offers n jobs that take a second each.
func (g *fakeGroup) backlog(topic, label string, n int, avoid ...string) (f *Feed) {
	f = g.queue(topic).Feed(Job{Costly: true, Avoid: avoid}, func(a Attempt) {
		f.Finish(&a, g.deliver(&a, label, time.Second))
	})
	g.Cleanup(f.Close)
	f.Offer(n, 1)
	sleep(10 * memberRTT)
	return f
}

func TestFeedWaitsForMembersAndThenFillsAllSlots(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		f := g.backlog("topic", "", 100)
		sleep(2 * time.Hour)
		if err := f.Why(); err != errNoMembers {
			g.Errorf("Why = %v, want %v", err, errNoMembers)
		}
		g.join("a", 2)
		g.join("b", 3)
		sleep(3500 * time.Millisecond)
		if change := f.Offer(-100, 1); change != -80 {
			g.Errorf("took back %d jobs, want 80", -change)
		}
		sleep(time.Minute)
		g.wantHandled("a", 8)
		g.wantHandled("b", 12)
	})
}

func TestFeedsShareOneTicketAndTakeTurns(t *testing.T) {
	for _, secondTopic := range []string{"topic", "other"} {
		withGroup(t, func(g *fakeGroup) {
			m := g.join("a", 0)
			g.backlog("topic", "x", 3)
			g.backlog(secondTopic, "y", 3)
			if _, waiting := m.Load(); waiting != 1 {
				g.Errorf("%s: %d tickets, want 1", secondTopic, waiting)
			}
			m.Resize(1)
			sleep(7 * time.Second)
			if g.order() != "xyxyxy" {
				g.Errorf("%s: got order %s, want xyxyxy", secondTopic, g.order())
			}
		})
	}
}

func TestMoreTopicsThanTicketsAreAllServed(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		m := g.join("a", 0)
		for i := range 20 {
			var f *Feed
			f = g.queue(strconv.Itoa(i)).Feed(Job{Costly: true}, func(a Attempt) { f.Finish(&a, g.deliver(&a, "", 0)) })
			f.Offer(1, 1)
		}
		sleep(500 * time.Millisecond)
		m.Resize(1)
		sleep(time.Second)
		g.wantHandled("a", 20)
	})
}

func TestFeedUsesAnAvoidedMemberWhenTheOthersStayBusy(t *testing.T) {
	withGroup(t, func(g *fakeGroup) {
		g.join("busy", 0)
		g.join("avoided", 1)
		g.backlog("topic", "", 1, "avoided")
		sleep(avoidTime - time.Second)
		g.wantHandled("avoided", 0)
		sleep(3 * time.Second)
		g.wantHandled("avoided", 1)
	})
}

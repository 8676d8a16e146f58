package pubsub_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/pubsub"
)

func TestResize(t *testing.T) {
	simulate(t, func(w *world) {
		front, a, b := w.node("front"), w.node("a"), w.node("b")
		var got recorder
		var skips atomic.Int32
		var restarting *pubsub.Subscription
		restarting = w.subscribe(a, "job", func(context.Context, pubsub.Message) error {
			restarting.Resize(0)
			skips.Add(1)
			return pubsub.ErrSkip
		}, pubsub.Group("workers"))
		starting := w.subscribe(b, "job", got.after(time.Second), pubsub.Group("workers"), pubsub.Parallel(0))
		for i := range 6 {
			w.publish(front, "job", fmt.Sprint(i))
		}
		time.Sleep(20 * time.Second)
		w.equal("skipped, handled", fmt.Sprint(skips.Load(), len(got.all())), "1 0")
		if sent := front.Mail.Stats().Request.Sent; sent > 60 {
			t.Errorf("%d requests while no member was free", sent)
		}
		starting.Resize(3)
		time.Sleep(2500 * time.Millisecond)
		w.equal("handled, dropped", fmt.Sprint(len(got.all()), front.Topics.Stats().Dropped), "6 0")
	})
}

func TestGroupTimeoutBeginsAtTheMember(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.GroupTimeout = 3 * time.Second
		front, a := w.node("front"), w.node("a")
		var got recorder
		w.subscribe(a, "short", got.after(2*time.Second), pubsub.Group("workers"))
		w.subscribe(a, "long", got.after(time.Hour), pubsub.Group("workers"))
		for i := range 5 {
			w.publish(front, "short", fmt.Sprint(i))
		}
		time.Sleep(11 * time.Second)
		w.equal("handled", len(got.all()), 5)
		r, _ := front.Topics.Publish(w.within(time.Minute), "long", nil, pubsub.Acked)
		if !strings.Contains(fmt.Sprint(r.Failed), "3s (pubsub.Config.GroupTimeout)") {
			t.Errorf("%+v", r)
		}
	})
}

func TestGroupBacklogOutlastsItsOnlyMember(t *testing.T) {
	for name, c := range map[string]struct {
		away       time.Duration
		stop, lost bool
	}{
		"subscribes anew": {away: 200 * time.Millisecond},
		"restarts":        {away: 10 * time.Second, stop: true},
		"stays away":      {away: time.Minute, stop: true, lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				front, a := w.node("front"), w.node("a")
				var got recorder
				s := w.subscribe(a, "job", got.after(10*time.Millisecond), pubsub.Group("workers"))
				for i := range 200 {
					w.publish(front, "job", fmt.Sprint(i))
				}
				settle()
				w.must(s.Drain(w.within(time.Second)))
				if c.stop {
					w.Stop("a")
				}
				time.Sleep(c.away)
				if c.stop {
					a = w.node("a")
				}
				s = w.subscribe(a, "job", got.after(10*time.Millisecond), pubsub.Group("workers"))
				w.must(front.Topics.Flush(w.within(time.Minute)))
				settle()
				w.equal("handled and missed", len(got.all())+int(s.Missed()), 200)
				w.equal("some were missed", s.Missed() > 0, c.lost)
			})
		})
	}
}

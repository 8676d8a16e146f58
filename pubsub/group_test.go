package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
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
		if sent := allCalls(front.Mail); sent > 60 {
			t.Errorf("%d requests while no member was free, want at most 60", sent)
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
			t.Errorf("receipt = %+v, want a failure that names GroupTimeout", r)
		}
	})
}

func TestGroupBacklogOutlastsItsOnlyMember(t *testing.T) {
	for name, c := range map[string]struct {
		away       time.Duration
		stop, lost bool
	}{
		"resubscribes": {away: 200 * time.Millisecond},
		"restarts":     {away: 10 * time.Second, stop: true},
		"stays away":   {away: time.Minute, stop: true, lost: true},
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

func TestGroupTopicsDoNotBlockEachOther(t *testing.T) {
	for name, sameMember := range map[string]bool{"two members": false, "one member": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 100 << 10
				front, a, b := w.node("front"), w.node("a"), w.node("b")
				if sameMember {
					b = a
				}
				var videos, mails recorder
				w.subscribe(a, "video", videos.after(time.Minute), pubsub.Group("workers"))
				w.subscribe(b, "mail", mails.handle, pubsub.Group("workers"))
				for range 500 {
					w.publish(front, "video", "")
				}
				if front.Topics.Stats().Dropped == 0 {
					w.Error("the queue of the videos is not full")
				}
				w.publish(front, "mail", "hello")
				settle()
				w.equal("mails", mails.all(), "[hello]")
			})
		})
	}
}

func TestGroupTopicsWithAnIDShareABacklog(t *testing.T) {
	simulate(t, func(w *world) {
		front := w.node("front")
		var mu sync.Mutex
		begun, overtaken := 0, 0
		for i := range 4 {
			w.subscribe(w.node(fmt.Sprint("w", i)), "orders.*", func(_ context.Context, m pubsub.Message) error {
				number, _ := strconv.Atoi(string(m.Body))
				mu.Lock()
				overtaken = max(overtaken, begun-number)
				begun++
				mu.Unlock()
				time.Sleep(50 * time.Millisecond)
				return nil
			}, pubsub.Group("workers"))
		}
		const jobs = 1000
		for i := range jobs {
			w.publish(front, fmt.Sprint("orders.", i), fmt.Sprint(i))
		}
		w.must(front.Topics.Flush(w.within(14 * time.Second)))
		// At first the publisher assumes that every member is free, so members reject some jobs.
		if sent := allCalls(front.Mail); begun != jobs || sent > jobs+300 || overtaken > 20 {
			w.Errorf("%d jobs took %d requests, and one was overtaken by %d", begun, sent, overtaken)
		}
	})
}

func TestGroupBacklogReachesAMemberForOneOfItsTopics(t *testing.T) {
	simulate(t, func(w *world) {
		front, a, b := w.node("front"), w.node("a"), w.node("b")
		var slow, urgent recorder
		w.subscribe(a, "orders.*", slow.after(time.Hour), pubsub.Group("workers"))
		for range 100 {
			w.publish(front, "orders.plain", "")
		}
		settle()
		w.publish(front, "orders.urgent", "now")
		w.subscribe(b, "orders.urgent", urgent.handle, pubsub.Group("workers"))
		settle()
		w.equal("urgent", urgent.all(), "[now]")
	})
}

func TestLongGroupJobsDoNotBlockOtherTopics(t *testing.T) {
	simulate(t, func(w *world) {
		front, a := w.node("front"), w.node("a")
		var uploads, prices recorder
		w.subscribe(a, "prices", prices.handle)
		for _, group := range []string{"index", "scan"} {
			w.subscribe(a, "upload", uploads.after(time.Minute), pubsub.Group(group), pubsub.Parallel(128))
		}
		w.subscribe(a, "mail", prices.handle, pubsub.Group("mailers"))
		for range 128 {
			w.publish(front, "upload", "")
		}
		time.Sleep(5 * time.Second)
		w.publish(front, "prices", "price")
		settle()
		w.publish(front, "mail", "mail")
		settle()
		w.equal("handled alongside 256 long jobs", prices.all(), "[price mail]")
	})
}

func TestGroupGapIsReportedOnce(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 4096
		front, a := w.node("front"), w.node("a")
		var skips atomic.Int32
		s := w.subscribe(a, "job", func(context.Context, pubsub.Message) error {
			if skips.Load() == 0 {
				time.Sleep(3 * time.Second) // stall, so that Publish stops waiting
			}
			if skips.Add(1) < 20 {
				return pubsub.ErrSkip
			}
			return nil
		}, pubsub.Group("workers"))
		for range 6 {
			w.publish(front, "job", strings.Repeat("x", 4000))
		}
		w.must(front.Topics.Flush(w.within(time.Minute)))
		settle()
		w.equal("dropped, missed, calls", fmt.Sprint(front.Topics.Stats().Dropped, s.Missed(), skips.Load()), "5 5 20")
	})
}

func TestGroupJobOverItsMembersLimit(t *testing.T) {
	simulate(t, func(w *world) {
		front, small := w.node("front"), w.config("small")
		small.Mail.MaxMessage = 1 << 10
		var atSmall, atLarge recorder
		s := w.subscribe(w.Start(small), "job", atSmall.handle, pubsub.Group("workers"))
		body := strings.Repeat("x", 100<<10)
		before := w.Traffic()
		r := w.publish(front, "job", body)
		if err := r.Failed["@workers"]; !errors.As(err, new(*codec.LimitError)) {
			w.Errorf("receipt = %+v, want a LimitError for @workers", r)
		}
		r, _ = front.Topics.Publish(w.Context(), "job", []byte(body), pubsub.Acked)
		if err := r.Failed["@workers"]; !errors.As(err, new(*codec.LimitError)) {
			w.Errorf("with Acked: receipt = %+v, want a LimitError for @workers", r)
		}
		time.Sleep(5 * time.Second)
		if sent := w.Traffic() - before; sent > len(body) || s.Missed() != 1 {
			w.Errorf("%d bytes were sent, and %d messages reported as missed", sent, s.Missed())
		}

		w.subscribe(w.node("large"), "job", atLarge.after(time.Second), pubsub.Group("workers"))
		for range 3 {
			w.publish(front, "job", body)
		}
		w.must(front.Topics.Flush(w.within(4 * time.Second)))
		w.equal("handled by each", fmt.Sprint(len(atSmall.all()), len(atLarge.all())), "0 3")
	})
}

func TestGroupAckedDoesNotWaitBehindTheBacklog(t *testing.T) {
	simulate(t, func(w *world) {
		front, a := w.node("front"), w.node("a")
		var got recorder
		w.subscribe(a, "job", got.after(time.Second), pubsub.Group("workers"))
		for range 100 {
			w.publish(front, "job", "")
		}
		settle()
		r, err := front.Topics.Publish(w.within(100*time.Millisecond), "job", nil, pubsub.Acked)
		if failed := r.Failed["@workers"]; !errors.Is(failed, unicast.ErrBusy) || !strings.Contains(failed.Error(), "NOT DELIVERED") {
			w.Errorf("Publish = %+v, %v, want ErrBusy and NOT DELIVERED for @workers", r, err)
		}
		r, err = front.Topics.Publish(w.within(4*time.Second), "job", nil, pubsub.Acked)
		w.equal("handled", fmt.Sprint(r.Handled, err), "[a@workers] <nil>")
	})
}

func TestGroupFillsSlotsOverHighLatencyLink(t *testing.T) {
	simulate(t, func(w *world) {
		front, a := w.node("front"), w.node("a")
		w.SetLink("front", "a", parleytest.Link{RoundTrip: 120 * time.Millisecond})
		var got recorder
		w.subscribe(a, "job", got.after(10*time.Millisecond), pubsub.Group("workers"), pubsub.Parallel(4))
		for range 1600 {
			w.publish(front, "job", "")
		}
		w.must(front.Topics.Flush(w.within(5 * time.Second))) // 4 s of work
	})
}

func TestGroupTimeoutExcludesQueueTimeAtDistantMember(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.GroupTimeout = time.Second
		front, a := w.node("front"), w.node("a")
		w.SetLink("front", "a", parleytest.Link{RoundTrip: 120 * time.Millisecond})
		var finished atomic.Int32
		w.subscribe(a, "job", func(ctx context.Context, _ pubsub.Message) error {
			time.Sleep(700 * time.Millisecond)
			if ctx.Err() == nil {
				finished.Add(1)
			}
			return ctx.Err()
		}, pubsub.Group("workers"))
		for range 10 {
			w.publish(front, "job", "")
		}
		w.must(front.Topics.Flush(w.within(time.Minute)))
		w.equal("finished in time", int(finished.Load()), 10)
	})
}

// Another publisher takes a large job's reserved slot while the job is in transit. The job's handler must still get the
// full GroupTimeout.
func TestGroupTimeoutOmitsTheWaitOfALateLargeJob(t *testing.T) {
	for name, busy := range map[string]time.Duration{"most of the limit": 20 * time.Second, "beyond the limit": time.Minute} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				near, member := w.node("near"), w.node("member")
				w.limits.GroupTimeout = 20 * time.Second
				far := w.node("far")
				w.SetLink("far", "member", parleytest.Link{RoundTrip: 20 * time.Millisecond, Rate: 250_000})
				var allowed []time.Duration
				w.subscribe(member, "job", func(ctx context.Context, m pubsub.Message) error {
					if m.From == "near" {
						time.Sleep(busy)
						return nil
					}
					began := time.Now()
					<-ctx.Done()
					allowed = append(allowed, time.Since(began).Round(time.Second))
					return nil
				}, pubsub.Group("workers"))

				const size = 128 << 10
				before := w.Traffic()
				w.publish(far, "job", strings.Repeat("x", size))
				time.Sleep(3 * time.Second)
				w.publish(near, "job", "")
				w.must(far.Topics.Flush(w.within(5 * time.Minute)))
				w.equal("time of the handler", fmt.Sprint(allowed), "[20s]")
				if traffic := w.Traffic() - before; traffic > 2*size {
					t.Errorf("sent %d bytes for a job of %d, want at most twice as many", traffic, size)
				}
			})
		})
	}
}

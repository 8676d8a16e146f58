package pubsub_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

// A sequence checks that a subscription receives one publisher's numbers in order, with every gap reported.
type sequence struct {
	w               *world
	handled, missed atomic.Int64
}

func (w *world) follow(n *pubsub.Topics, topic string) *sequence {
	w.Helper()
	q := &sequence{w: w}
	s, err := n.Subscribe(topic, q.handle, pubsub.Borrow(), pubsub.OnLagged(func(n int) { q.missed.Add(int64(n)) }))
	w.must(err)
	w.must(s.Known(w.within(time.Minute)))
	return q
}

func (q *sequence) handle(_ context.Context, m pubsub.Message) error {
	want := q.handled.Add(1) - 1 + q.missed.Load()
	if got := int64(binary.BigEndian.Uint64(m.Body)); got != want {
		q.w.Errorf("got message %d, want %d", got, want)
		q.missed.Add(got - want)
	}
	return nil
}

func (q *sequence) String() string {
	return fmt.Sprint(q.handled.Load(), " handled, ", q.missed.Load(), " missed")
}

// flood publishes up to count numbered messages of 1 KiB, stopping when ctx is done, and returns how many it
// published.
func flood(ctx context.Context, from *pubsub.Topics, topic string, count int, pause time.Duration) int {
	body := make([]byte, 1<<10)
	for n := range count {
		binary.BigEndian.PutUint64(body, uint64(n))
		if _, err := from.Publish(ctx, topic, body); err != nil {
			return n
		}
		time.Sleep(pause)
	}
	return count
}

// floodInBackground floods until the test finishes.
func (w *world) floodInBackground(from *parley.Node, topic string) {
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(w.Context())
	wg.Go(func() { flood(ctx, from.Topics, topic, 1<<30, 0) })
	w.Cleanup(func() {
		cancel()
		wg.Wait()
	})
}

func TestPublishSaturatesHighLatencyLink(t *testing.T) {
	testwait.Heavy(t)
	rate := int64(size(40, 500, 500)) * 1e6
	for _, link := range []parleytest.Link{
		{RoundTrip: 30 * time.Millisecond, Rate: rate},
		{RoundTrip: 120 * time.Millisecond, Rate: rate},
		{RoundTrip: 30 * time.Millisecond, Rate: rate, Loss: 0.01},
	} {
		t.Run(fmt.Sprint(link), func(t *testing.T) {
			simulate(t, func(w *world) {
				a, b := w.node("a"), w.node("b")
				got := w.follow(b.Topics, "t")
				w.SetLink("a", "b", link)
				w.floodInBackground(a, "t")
				time.Sleep(500*time.Millisecond + 12*link.RoundTrip)
				before := got.handled.Load()
				time.Sleep(2 * time.Second)
				share := float64(got.handled.Load()-before) * 1024 * 8 / 2 / float64(rate)
				w.Logf("%.2f of the link; %v", share, got)
				least := 0.95
				if link.Loss > 0 {
					least = 0.7 // unlike TCP, the simulation delays each lost reply by 200 ms
				}
				if share < least || got.missed.Load() > 0 {
					w.Fail()
				}
			})
		})
	}
}

var lowBandwidthLink = parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 200_000, Buffer: 2 * time.Second}

func TestPublisherOnLowBandwidthLinkWaitsAndSendsNothingTwice(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 256 << 10
		a, b := w.node("a"), w.node("b")
		own, got := w.follow(a.Topics, "t"), w.follow(b.Topics, "t")
		var large recorder
		w.subscribe(b, "large", large.handle)
		w.SetLink("a", "b", lowBandwidthLink)
		before := w.Traffic()
		w.publish(a, "large", string(make([]byte, 500<<10))) // one batch that takes 20 s
		flood(w.Context(), a.Topics, "t", 1000, time.Millisecond)
		w.must(a.Topics.Flush(w.Context()))
		w.equal("far, own, large", []any{got, own, len(large.all())}, "[1000 handled, 0 missed 1000 handled, 0 missed 1]")
		if share := float64(w.Traffic()-before) / (1500 << 10); share > 1.1 {
			w.Errorf("%.2f times the payload was sent", share)
		}
	})
}

func TestFullGroupWaitsForTheLinkAndNotForStalledMembers(t *testing.T) {
	for name, c := range map[string]struct {
		link     parleytest.Link
		job      time.Duration
		wantDrop bool
	}{
		"low bandwidth":  {link: lowBandwidthLink},
		"small buffer":   {link: parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 250_000, Buffer: 200 * time.Millisecond}},
		"stalled member": {link: parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 100e6}, job: 5 * time.Second, wantDrop: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 256 << 10
				a, b := w.node("a"), w.node("b")
				var got recorder
				w.subscribe(b, "t", got.after(c.job), pubsub.Group("workers"))
				w.SetLink("a", "b", c.link)
				begun := time.Now()
				flood(w.Context(), a.Topics, "t", 600, 10*time.Millisecond)
				took := time.Since(begun)
				w.must(a.Topics.Flush(w.within(time.Hour)))
				if dropped := a.Topics.Stats().Dropped; c.wantDrop != (dropped > 0) || c.wantDrop && took > 12*time.Second {
					w.Errorf("%d handled and %d dropped; publishing took %v", len(got.all()), dropped, took)
				}
			})
		})
	}
}

func TestSlowMemberBlocksNoOther(t *testing.T) {
	for _, maxLag := range []time.Duration{0, -1} {
		t.Run(fmt.Sprint("MaxLag ", maxLag), func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits = pubsub.Config{QueueBytes: 256 << 10, MaxLag: maxLag}
				a := w.node("a")
				fast, slow := w.follow(w.node("fast").Topics, "t"), w.follow(w.node("slow").Topics, "t")
				w.SetLink("a", "slow", parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 400_000})
				began := time.Now()
				flood(w.Context(), a.Topics, "t", 2000, 5*time.Millisecond) // takes 10 s, or 41 s on the slow link
				took := time.Since(began)
				time.Sleep(30 * time.Second)

				w.equal("fast", fast, "2000 handled, 0 missed")
				w.equal("handled or missed at slow", slow.handled.Load()+slow.missed.Load(), 2000)
				isLimited := maxLag == 0
				w.equal("slow has missed some", slow.missed.Load() > 0, isLimited)
				w.equal(fmt.Sprint("on time after ", took), took < 12*time.Second, isLimited)
			})
		})
	}
}

func TestSlowMemberBlocksNoGroup(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 256 << 10
		a, worker := w.node("a"), w.node("worker")
		w.subscribe(worker, "t", ignore, pubsub.Group("g"))
		w.follow(w.node("slow").Topics, "t")
		w.SetLink("a", "slow", parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 400_000})
		flood(w.within(12*time.Second), a.Topics, "t", 1000, 10*time.Millisecond)
		settle()
		w.equal("handled by the group", worker.Topics.Stats().Handled, 1000)
	})
}

func TestPublisherOnLowBandwidthLinkWaitsAfterReset(t *testing.T) {
	simulate(t, func(w *world) {
		nodes, _, _ := w.withoutGossip(2)
		a, b := nodes[0], nodes[1]
		w.known(b.Topics)
		w.slowDown(100*time.Millisecond, 1e6)
		random := testwait.Rand(w.Name())
		time.AfterFunc(4*time.Second, func() {
			for range 10 {
				w.network.Reset(random)
			}
		})
		for range 12 {
			r, err := a.Publish(w.Context(), "t", make([]byte, 1<<20))
			w.must(err)
			w.equal("failed", r.Failed, "map[]")
		}
	})
}

func TestPublishStopsWaitingForAMemberThatRejectsItsBatches(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 16 << 10
		a, b := w.node("a"), w.node("b")
		w.subscribe(b, "t", ignore)
		w.reaches(a.Topics, 1)
		w.must(friend.Of(b.Mail).Reserve("$topics", nil))
		w.equal("published", flood(w.within(3*time.Second), a.Topics, "t", 200, 0), 200)
	})
}

func TestEquallySlowMembersLoseNothing(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 256 << 10
		a := w.node("a")
		b, c := w.follow(w.node("b").Topics, "t"), w.follow(w.node("c").Topics, "t")
		w.SetLinks(parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 400_000})
		flood(w.Context(), a.Topics, "t", 1000, 0)
		w.must(a.Topics.Flush(w.Context()))
		w.equal("b, c", []any{b, c}, "[1000 handled, 0 missed 1000 handled, 0 missed]")
	})
}

func TestFullQueueOfOneMemberDelaysNoOtherTopic(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 64 << 10
		a := w.node("a")
		w.follow(w.node("slow").Topics, "bulk")
		w.subscribe(w.node("fast"), "ping", ignore)
		w.SetLink("a", "slow", lowBandwidthLink)
		w.floodInBackground(a, "bulk")
		time.Sleep(5 * time.Second)
		_, err := a.Topics.Publish(w.within(20*time.Millisecond), "ping", nil, pubsub.Acked)
		w.must(err)
	})
}

func TestPublishStopsWaitingForASilentMember(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 64 << 10
		a := w.node("a")
		got := w.follow(w.node("b").Topics, "t")
		w.publish(a, "other", "")
		w.Cut("b")
		began := time.Now()
		flood(w.Context(), a.Topics, "t", 500, 0)
		if took := time.Since(began); took < time.Second || took > 2*time.Second {
			w.Errorf("Publish waited %v, want 1s to 2s", took)
		}
		w.Heal()
		time.Sleep(20 * time.Second)
		w.equal("some missed, all counted", []any{got.missed.Load() > 0, got.handled.Load() + got.missed.Load()}, "[true 500]")
	})
}

func TestSmallMessagesDoNotStarveLargeOne(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 512 << 10
		a, b := w.node("a"), w.node("b")
		w.follow(b.Topics, "small")
		w.subscribe(b, "large", ignore)
		w.SetLink("a", "b", parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 10e6})
		w.floodInBackground(a, "small")
		time.Sleep(time.Second)
		r, err := a.Topics.Publish(w.within(time.Second), "large", make([]byte, 1<<20))
		w.must(err)
		w.equal("failed", r.Failed, "map[]")
	})
}

func TestSmallMessagesDoNotStarveLargeOneForFullGroup(t *testing.T) {
	for name, options := range map[string]pubsub.PublishOption{"plain": 0, "acked": pubsub.Acked} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 256 << 10
				a, b := w.node("a"), w.node("b")
				w.subscribe(b, "t", ignore, pubsub.Group("workers"))
				w.SetLink("a", "b", lowBandwidthLink)
				flood(w.Context(), a.Topics, "t", 100, 20*time.Millisecond) // lets the publisher detect that the link is saturated
				w.floodInBackground(a, "t")
				time.Sleep(20 * time.Second)
				limit := 2 * time.Second
				if options == pubsub.Acked {
					limit = 15 * time.Second // the message is sent after the jobs already in transit
				}
				_, err := a.Topics.Publish(w.within(limit), "t", make([]byte, 32<<10), options)
				w.must(err)
				w.equal("dropped", a.Topics.Stats().Dropped, 0)
			})
		})
	}
}

func TestWaitingMessagesAreQueuedInTheOrderOfTheirCalls(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 1 << 10
		a, b := w.node("a"), w.node("b")
		got := w.follow(b.Topics, "t")
		w.publish(a, "other", "")
		w.SetLink("a", "b", parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 1e6})
		var wg sync.WaitGroup
		for n := range uint64(40) {
			wg.Go(func() { w.publish(a, "t", string(binary.BigEndian.AppendUint64(nil, n))+string(make([]byte, 4<<10))) })
			time.Sleep(time.Millisecond)
		}
		wg.Wait()
		w.must(a.Topics.Flush(w.Context()))
		w.equal("b", got, "40 handled, 0 missed")
	})
}

func TestBrokenConnectionsLoseNoBatchAndNoResult(t *testing.T) {
	simulate(t, func(w *world) {
		nodes, _, _ := w.withoutGossip(2)
		a, b := nodes[0], nodes[1]
		got := w.follow(b.Topics, "bulk")
		w.known(b.Topics)
		w.reaches(a.Topics, 1)
		w.slowDown(30*time.Millisecond, 20e6)

		var wg sync.WaitGroup
		wg.Go(func() { flood(w.Context(), a.Topics, "bulk", 3000, time.Millisecond) })
		for range 4 {
			wg.Go(func() {
				for range 20 {
					w.reaches(a.Topics, 1)
				}
			})
		}
		random := testwait.Rand(w.Name())
		for range 20 {
			time.Sleep(time.Duration(random.IntN(400)) * time.Millisecond)
			w.network.Reset(random)
		}
		wg.Wait()
		w.must(a.Flush(w.Context()))
		settle()
		w.equal("b", got, "3000 handled, 0 missed")
	})
}

func (w *world) nodeWithMemory(name string, bytes int) *parley.Node {
	cfg := w.config(name)
	cfg.Mail.MemoryBytes = bytes
	return w.Start(cfg)
}

func TestCopiesForSeveralNodesDoNotCompeteForMemory(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.MaxLag = -1
		a := w.nodeWithMemory("a", 1<<20)
		var got []*sequence
		for _, name := range []string{"b", "c", "d"} {
			got = append(got, w.follow(w.node(name).Topics, "t"))
		}
		w.SetLinks(parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 10e6})
		flood(w.Context(), a.Topics, "t", 3000, 0)
		w.must(a.Topics.Flush(w.Context()))
		settle()
		for _, q := range got {
			w.equal("subscriber", q, "3000 handled, 0 missed")
		}
	})
}

func TestQueuesShareTheMemoryOfTheirNode(t *testing.T) {
	simulate(t, func(w *world) {
		const memory = 1 << 20
		a, b := w.nodeWithMemory("a", memory), w.nodeWithMemory("b", memory)
		quick := w.follow(b.Topics, "t")
		var stuck []*pubsub.Subscription
		for range 3 {
			stuck = append(stuck, w.subscribe(b, "t", new(recorder).after(time.Hour)))
		}
		w.SetLink("a", "b", parleytest.Link{RoundTrip: 10 * time.Millisecond, Rate: 20e6})
		flood(w.Context(), a.Topics, "t", 4000, 0)
		for _, n := range []*parley.Node{a, b} {
			if used := friend.Of(n.Mail).Budget().Used(); used < memory/8 || used > memory {
				w.Errorf("%s uses %d bytes, want 128 KiB to 1 MiB", n.Name(), used)
			}
		}
		w.must(a.Topics.Flush(w.Context()))
		for _, s := range stuck {
			s.Close()
		}
		settle()
		w.equal("quick", quick, "4000 handled, 0 missed")
		w.equal("used in the end", friend.Of(a.Mail).Budget().Used()+friend.Of(b.Mail).Budget().Used(), 0)
	})
}

func TestBlockedPublishReturnsWhenContextExpires(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 1 << 10
		a := w.node("a")
		w.subscribe(w.node("b"), "t", ignore)
		w.SetLink("a", "b", lowBandwidthLink)
		for range 3 {
			w.publish(a, "t", string(make([]byte, 100<<10)))
		}
		_, err := a.Topics.Publish(w.within(time.Second), "t", nil)
		w.equal("timed out, published", []any{errors.Is(err, context.DeadlineExceeded), a.Topics.Stats().Published}, "[true 3]")
	})
}

// The sender for a nearby node blocks on the connection until each reply arrives. Failures, restarts, Drain and Close
// must still take effect.
func TestSenderBlockedOnReplyReactsToFaults(t *testing.T) {
	const count = 100
	awaitingAnswer := func(t *testing.T, test func(w *world, a *parley.Node, got *sequence)) {
		simulate(t, func(w *world) {
			a, b := w.node("a"), w.node("b")
			w.SetLinks(parleytest.Link{RoundTrip: -980 * time.Microsecond}) // added to the default of 1 ms
			got := w.follow(b.Topics, "t")
			w.publish(a, "t", string(make([]byte, 8)))
			settle()
			w.Cut("b")
			for n := uint64(1); n < count; n++ {
				w.publish(a, "t", string(binary.BigEndian.AppendUint64(nil, n)))
				time.Sleep(time.Millisecond)
			}
			test(w, a, got)
		})
	}
	t.Run("the subscriber fails and returns", func(t *testing.T) {
		awaitingAnswer(t, func(w *world, a *parley.Node, got *sequence) {
			w.Converge()
			w.must(a.Topics.Flush(w.within(time.Second)))
			w.Heal()
			w.Converge()
			time.Sleep(5 * time.Second)
			w.equal("handled or missed", got.handled.Load()+got.missed.Load(), int64(count))
		})
	})
	t.Run("the subscriber restarts", func(t *testing.T) {
		awaitingAnswer(t, func(w *world, a *parley.Node, _ *sequence) {
			w.Kill("b")
			w.Heal()
			got := w.follow(w.node("b").Topics, "u")
			flood(w.Context(), a.Topics, "u", count, 0)
			w.must(a.Topics.Flush(w.within(time.Second)))
			settle()
			w.equal("subscriber", got, "100 handled, 0 missed")
			w.equal("memory in use", friend.Of(a.Mail).Budget().Used(), 0)
		})
	})
	t.Run("the publisher drains", func(t *testing.T) {
		awaitingAnswer(t, func(w *world, a *parley.Node, got *sequence) {
			time.AfterFunc(time.Second, w.Heal)
			w.must(a.Topics.Drain(w.within(5 * time.Second)))
			settle()
			w.equal("subscriber", got, "100 handled, 0 missed")
		})
	})
	t.Run("the publisher closes", func(t *testing.T) {
		awaitingAnswer(t, func(w *world, a *parley.Node, _ *sequence) {
			began := time.Now()
			w.must(a.Topics.Close())
			w.equal("time to close", time.Since(began), time.Duration(0))
			w.equal("memory in use", friend.Of(a.Mail).Budget().Used(), 0)
		})
	})
}

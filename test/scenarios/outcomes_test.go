package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func wantOutcome(t *testing.T, err error, want unicast.Outcome, cause error, text string) {
	t.Helper()
	failure, ok := errors.AsType[*unicast.Error](err)
	if !ok || failure.Outcome != want || cause != nil && !errors.Is(err, cause) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %v and %q", err, want, cause, text)
	}
}

func TestKeyBelongsToOneMessage(t *testing.T) {
	var handled atomic.Int64
	handler := unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		handled.Add(1)
		switch m.Topic {
		case "fails":
			return nil, errors.New("out of paper")
		case "slow":
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return m.Body, nil
	})
	withWorkers(t, []unicast.Handler{handler}, func(t *testing.T, p *workerPool) {
		for i, way := range []struct {
			from    *parley.Node
			to      string
			options []unicast.CallOption
		}{
			{p.front, "w1", nil},
			{p.front, "@workers", []unicast.CallOption{unicast.Owner("o")}},
			{p.workers[0], "w1", nil},
		} {
			handled.Store(0)
			send := func(ctx context.Context, key, topic, body string, more ...unicast.CallOption) error {
				options := append(append(more, unicast.Key(fmt.Sprint(key, i))), way.options...)
				return way.from.Mail.Send(ctx, way.to, topic, []byte(body), options...)
			}
			reused := func(err error, text string) {
				t.Helper()
				wantOutcome(t, err, unicast.NotDelivered, unicast.ErrKeyReused, text)
			}
			ctx := p.within(time.Hour)
			must(t, send(ctx, "a", "orders", "tea"))
			reused(send(ctx, "a", "orders", "pie"), `a send on topic "orders" with a different body (3 bytes), which was handled`)
			reused(send(ctx, "a", "refunds", "tea"), `a send on topic "orders" (3 bytes), which was handled`)
			reused(send(ctx, "a", "orders", "tea", unicast.Accepted), "which was handled")
			_, err := way.from.Mail.Request(ctx, way.to, "orders", []byte("tea"), append(way.options, unicast.Key(fmt.Sprint("a", i)))...)
			reused(err, "a send on")

			traced, err := codec.NewHeaders("attempt", "2")
			must(t, err)
			must(t, send(codec.WithHeaders(ctx, traced), "a", "orders", "tea", unicast.TTL(time.Minute)))

			wantOutcome(t, send(ctx, "b", "fails", ""), unicast.HandlerFailed, nil, "out of paper")
			reused(send(ctx, "b", "orders", ""), "whose handler failed")

			var first sync.WaitGroup
			first.Go(func() { wantOutcome(t, send(p.within(2*time.Second), "c", "slow", ""), unicast.Unknown, nil, "") })
			time.Sleep(time.Second)
			reused(send(ctx, "c", "orders", ""), "which is still being handled")
			first.Wait()
			time.Sleep(time.Second)
			reused(send(ctx, "c", "orders", ""), "which may have been handled")

			if n := handled.Load(); n != 3 {
				t.Errorf("to %s: the handler saw %d messages, want 3", way.to, n)
			}
		}
		if n := p.workers[0].Mail.Stats().Send.KeyReused; n != 18 {
			t.Errorf("counted %d sends with a reused key, want 18", n)
		}
	})
}

// Repeating the call with a key reveals the receiver's outcome, which otherwise races with the caller's deadline.
func TestInterruptedHandlerIsUnknown(t *testing.T) {
	handler := unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		switch m.Topic {
		case "lost":
			return nil, fmt.Errorf("%w: its process died", unicast.ErrNoResult)
		case "nested":
			return nil, &unicast.Error{Outcome: unicast.Unknown, Err: unicast.ErrNoResult}
		}
		<-ctx.Done()
		return nil, ctx.Err()
	})
	withWorkers(t, []unicast.Handler{handler}, func(t *testing.T, p *workerPool) {
		for _, from := range []*parley.Node{p.front, p.workers[0]} {
			cancelled, cancel := context.WithCancel(p.within(time.Hour))
			time.AfterFunc(3*time.Second, cancel)
			for i, ctx := range []context.Context{p.within(time.Second), cancelled} {
				key := unicast.Key(fmt.Sprint(i))
				wantOutcome(t, from.Mail.Send(ctx, "w1", "slow", nil, key), unicast.Unknown, nil, "")
				time.Sleep(time.Second)
				cause := []error{context.DeadlineExceeded, unicast.ErrNoResult}[i]
				wantOutcome(t, from.Mail.Send(p.within(time.Hour), "w1", "slow", nil, key), unicast.Unknown, cause, "")
			}
			ctx := p.within(time.Hour)
			wantOutcome(t, from.Mail.Send(ctx, "w1", "lost", nil, unicast.Idempotent), unicast.Unknown, unicast.ErrNoResult, "its process died")
			wantOutcome(t, from.Mail.Send(ctx, "w1", "nested", nil), unicast.HandlerFailed, nil, "")
		}
		if n := p.workers[0].Mail.Stats().Send.Received; n != 12 {
			t.Errorf("the receiver counted %d sends, want 12", n)
		}
	})
}

func subscribeKnown(t *testing.T, n *parley.Node, h pubsub.Handler, options ...pubsub.SubscribeOption) *pubsub.Subscription {
	t.Helper()
	s, err := n.Topics.Subscribe("news", h, options...)
	must(t, err)
	must(t, s.Known(t.Context()))
	return s
}

func TestClosingSubscriptionIsNotAHandlerFailure(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		stuck := func(ctx context.Context, _ pubsub.Message) error {
			<-ctx.Done()
			return ctx.Err()
		}
		for _, queued := range []unicast.Outcome{unicast.NotDelivered, unicast.Unknown} {
			s := subscribeKnown(t, b, stuck)
			time.AfterFunc(2*time.Second, s.Close)
			var running sync.WaitGroup
			running.Go(func() {
				r, _ := a.Topics.Publish(t.Context(), "news", nil, pubsub.Acked)
				wantOutcome(t, r.Failed["b"], unicast.Unknown, unicast.ErrNoResult, "closed while its handler ran")
			})
			time.Sleep(time.Second)
			r, _ := a.Topics.Publish(t.Context(), "news", nil, pubsub.Acked)
			wantOutcome(t, r.Failed["b"], queued, pubsub.ErrUnseen, "")
			running.Wait()

			// This second subscription handles the messages of the next round, so their outcome becomes UNKNOWN.
			subscribeKnown(t, b, func(context.Context, pubsub.Message) error { return nil })
		}
	})
}

func TestUnseenMessageIsNotDelivered(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var attempts atomic.Int64
		subscribeKnown(t, b, func(context.Context, pubsub.Message) error {
			if attempts.Add(1) == 20 { // cancel during the following backoff; canceling during an attempt would give UNKNOWN
				time.AfterFunc(20*time.Millisecond, cancel)
			}
			return fmt.Errorf("%w: no such program", pubsub.ErrUnseen)
		}, pubsub.Group("g"))
		r, _ := a.Topics.Publish(ctx, "news", nil, pubsub.Acked)
		wantOutcome(t, r.Failed["@g"], unicast.NotDelivered, nil, "no such program")
	})
}

// A handler that returns the ErrUnseen of its own publish has still seen its message, so it must not be retried.
func TestForwardedErrUnseenCountsAsHandled(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		_, err := b.Topics.Subscribe("next", func(context.Context, pubsub.Message) error { return pubsub.ErrUnseen })
		must(t, err)
		var runs atomic.Int64
		forward := func(ctx context.Context, _ pubsub.Message) error {
			runs.Add(1)
			r, _ := b.Topics.Publish(ctx, "next", nil, pubsub.Acked)
			return r.Failed["b"]
		}
		subscribeKnown(t, b, forward)
		subscribeKnown(t, b, forward, pubsub.Group("g"))
		r, _ := a.Topics.Publish(t.Context(), "news", nil, pubsub.Acked)
		wantOutcome(t, r.Failed["b"], unicast.HandlerFailed, nil, "")
		wantOutcome(t, r.Failed["@g"], unicast.HandlerFailed, nil, "")
		if runs.Load() != 2 {
			t.Errorf("the two handlers ran %d times, want 2", runs.Load())
		}
	})
}

func TestBroadcastHandlerSendsWhileStopping(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a", Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })})
		var self atomic.Pointer[parley.Node]
		begun, sent := make(chan struct{}), make(chan error, 1)
		b := c.Start(parley.Config{Name: "b", BroadcastHandler: broadcast.HandlerFunc(func(ctx context.Context, _ broadcast.Message) error {
			close(begun)
			time.Sleep(3 * time.Second)
			sent <- self.Load().Mail.Send(ctx, "a", "done", nil)
			return nil
		})})
		self.Store(b)
		c.Converge()
		must(t, a.Broadcast.BestEffort("job", nil))
		<-begun
		must(t, b.Shutdown(t.Context()))
		must(t, <-sent)
	})
}

// A node publishes throughout its shutdown, with and without a running handler that delays it.
func TestPublishWhileStopping(t *testing.T) {
	for _, job := range []time.Duration{0, 3 * time.Second} {
		t.Run(fmt.Sprint("job of ", job), func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				a := c.Start(parley.Config{Name: "a", Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
					time.Sleep(job)
					return nil, nil
				})})
				b := c.Start(parley.Config{Name: "b"})
				var plain, inGroup atomic.Int64
				subscribeKnown(t, b, func(context.Context, pubsub.Message) error { plain.Add(1); return nil })
				subscribeKnown(t, b, func(context.Context, pubsub.Message) error { inGroup.Add(1); return nil }, pubsub.Group("g"))

				var all sync.WaitGroup
				all.Go(func() { _ = b.Mail.Send(t.Context(), "a", "job", nil) })
				all.Go(func() {
					time.Sleep(100 * time.Millisecond)
					if err := a.Shutdown(t.Context()); err != nil {
						t.Error(err)
					}
				})
				var accepted, refused atomic.Int64
				for i := range 600 {
					all.Go(func() {
						_, err := a.Topics.Publish(t.Context(), "news", nil, pubsub.PublishOption(i%2)*pubsub.Acked)
						switch {
						case err == nil:
							accepted.Add(1)
						case errors.Is(err, pubsub.ErrClosed):
							refused.Add(1)
						default:
							t.Errorf("Publish returned %v, want nil or ErrClosed", err)
						}
					})
					time.Sleep(10 * time.Millisecond)
				}
				all.Wait()
				if n := accepted.Load(); n != plain.Load() || n != inGroup.Load() || n < int64(job/(11*time.Millisecond)) || refused.Load() == 0 {
					t.Errorf("%d accepted and %d refused; %d handled, and %d in the group; want every accepted message handled by both", n, refused.Load(), plain.Load(), inGroup.Load())
				}
			})
		})
	}
}

func TestFlushReportsWhatCloseDrops(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		subscribeKnown(t, b, func(context.Context, pubsub.Message) error { return nil })
		_, err := a.Topics.Publish(t.Context(), "news", nil, pubsub.Acked)
		must(t, err)
		c.Cut("b")
		_, err = a.Topics.Publish(t.Context(), "news", nil)
		must(t, err)
		time.AfterFunc(100*time.Millisecond, func() { _ = a.Topics.Close() })
		if err := a.Topics.Flush(t.Context()); !errors.Is(err, pubsub.ErrClosed) {
			t.Errorf("Flush returned %v, want ErrClosed", err)
		}
	})
}

func TestShutdownHandlesQueuedGossip(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		var handled atomic.Int64
		slow := broadcast.HandlerFunc(func(ctx context.Context, _ broadcast.Message) error {
			select {
			case <-time.After(3 * time.Second):
				handled.Add(1)
			case <-ctx.Done():
			}
			return nil
		})
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b", BroadcastHandler: slow})
		c.Converge()
		for range 5 {
			must(t, a.Broadcast.BestEffort("news", nil))
		}
		time.Sleep(2 * time.Second)
		must(t, b.Shutdown(t.Context()))
		if n := handled.Load(); n != 5 {
			t.Errorf("%d of 5 broadcasts were handled", n)
		}
	})
}

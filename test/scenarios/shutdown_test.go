package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func stopWithin(n *parley.Node, grace time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	return n.Shutdown(ctx)
}

func wantCount(t *testing.T, err error, count int64, what string) {
	t.Helper()
	if want := fmt.Sprintf(" %d %s", count, what); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "up to") {
		t.Errorf("got %v, want%s", err, want)
	}
}

// Each backlog needs 17 s of the 20 s grace period, and each handler makes a call and publishes.
func TestShutdownDrainsAllBacklogsConcurrently(t *testing.T) {
	const backlog = 6
	kinds := []string{"received pushes", "accepted messages", "published messages", "received broadcasts"}
	for _, stuck := range append(kinds, "nothing") {
		t.Run(stuck, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				var self atomic.Pointer[parley.Node]
				var reports, missed atomic.Int64
				work := func(ctx context.Context, kind string) error {
					if kind == stuck {
						<-ctx.Done()
					}
					if !await.Sleep(ctx, 3*time.Second) {
						return ctx.Err()
					}
					_, err := self.Load().Mail.Ping(ctx, "a")
					if err == nil {
						_, err = self.Load().Topics.Publish(ctx, "report", nil)
					}
					return err
				}
				a := c.Start(parley.Config{Name: "a"})
				b := c.Start(parley.Config{
					Name: "b",
					Handler: unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
						return nil, work(ctx, string(m.Body))
					}),
					BroadcastHandler: broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error { return work(ctx, string(m.Body)) }),
				})
				self.Store(b)
				_, err := a.Topics.Subscribe("report", func(context.Context, pubsub.Message) error { reports.Add(1); return nil })
				must(t, err)
				subscribeKnown(t, b, func(ctx context.Context, m pubsub.Message) error { return work(ctx, string(m.Body)) },
					pubsub.OnLagged(func(n int) { missed.Add(int64(n)) }))
				c.Converge()
				for range backlog {
					must(t, a.Mail.Push(t.Context(), "b", "t", []byte(kinds[0])))
					must(t, a.Mail.Send(t.Context(), "b", "t", []byte(kinds[1]), unicast.Accepted))
					_, err := a.Topics.Publish(t.Context(), "news", []byte(kinds[2]))
					must(t, errors.Join(err, a.Broadcast.BestEffort("t", []byte(kinds[3]))))
				}
				time.Sleep(time.Second)

				err = stopWithin(b, 20*time.Second)
				finished := len(kinds) - 1
				switch stuck {
				case "nothing":
					must(t, err)
					finished++
				case "accepted messages": // the first counts as a running handler
					wantCount(t, err, backlog-1, stuck)
				default:
					wantCount(t, err, backlog, stuck)
				}
				if got := reports.Load(); got != int64(finished*backlog) || status(a, "b") != cluster.Left {
					t.Errorf("%d handlers finished and b is %s, want %d and left: %v", got, status(a, "b"), finished*backlog, err)
				}
				if stuck == "published messages" && missed.Load() != backlog {
					t.Errorf("OnLagged reported %d missed messages, want %d", missed.Load(), backlog)
				}
			})
		})
	}
}

func TestShutdownHandlesPushesQueuedAtTheSender(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		var pushed, handled atomic.Int64
		a := c.Start(parley.Config{Name: "a"})
		b := c.Start(parley.Config{Name: "b", Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(200 * time.Millisecond)
			handled.Add(1)
			return nil, nil
		})})
		for range 100 {
			must(t, a.Mail.Push(t.Context(), "b", "t", make([]byte, 80<<10)))
			pushed.Add(1)
		}
		must(t, stopWithin(b, time.Minute))
		if handled.Load() != pushed.Load() {
			t.Errorf("%d of %d were handled", handled.Load(), pushed.Load())
		}
	})
}

func TestShutdownCountsBacklogOfHandlersThatIgnoreCancellation(t *testing.T) {
	for _, size := range []int{1, 4 << 10} {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			const backlog = 51
			work := func(ctx context.Context, handled *atomic.Int64) error {
				time.Sleep(3 * time.Second)
				if ctx.Err() == nil {
					handled.Add(1)
				}
				return ctx.Err()
			}
			var pushes, published atomic.Int64
			a := c.Start(parley.Config{Name: "a"})
			b := c.Start(parley.Config{Name: "b", Handler: unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
				return nil, work(ctx, &pushes)
			})})
			subscribeKnown(t, b, func(ctx context.Context, _ pubsub.Message) error { return work(ctx, &published) })
			for range backlog {
				_, err := a.Topics.Publish(t.Context(), "news", make([]byte, size))
				must(t, errors.Join(err, a.Mail.Push(t.Context(), "b", "t", make([]byte, size))))
			}
			time.Sleep(4 * time.Second)
			err := stopWithin(b, 20*time.Second)
			wantCount(t, err, backlog-pushes.Load(), "received pushes not handled:")
			wantCount(t, err, backlog-published.Load(), "published messages")
		})
	}
}

func TestShutdownCountsUnpublishedMessages(t *testing.T) {
	for _, row := range []struct {
		group, want string
		grace       time.Duration
	}{
		{"g", "messages for @g are still queued (1 were sent", 20 * time.Second},
		{"", "messages for b are still queued", 2 * time.Second},
		{"", "messages for b were dropped because", time.Minute},
	} {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			const backlog = 96
			a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
			subscribeKnown(t, b, func(ctx context.Context, _ pubsub.Message) error { <-ctx.Done(); return nil }, pubsub.Group(row.group))
			_, err := a.Topics.Publish(t.Context(), "other", nil)
			must(t, err)
			if row.group == "" {
				c.Cut("b")
			}
			for range backlog {
				_, err := a.Topics.Publish(t.Context(), "news", nil)
				must(t, err)
			}
			wantCount(t, stopWithin(a, row.grace), backlog, row.want)
		})
	}
}

func TestStopHandlesTheBacklogOfItsOwnGroup(t *testing.T) {
	const backlog = 10
	for name, row := range map[string]struct {
		hasOtherMember bool
		grace          time.Duration
		wantOwn        int64
	}{
		"the only member":   {false, time.Minute, backlog},
		"too short a grace": {false, 12 * time.Second, 3},
		"one of two":        {true, time.Minute, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				join := func(n *parley.Node, handled *atomic.Int64) {
					subscribeKnown(t, n, func(ctx context.Context, _ pubsub.Message) error {
						if await.Sleep(ctx, 3*time.Second) {
							handled.Add(1)
						}
						return ctx.Err()
					}, pubsub.Group("g"))
				}
				var own, others atomic.Int64
				a := c.Start(parley.Config{Name: "a"})
				join(a, &own)
				if row.hasOtherMember {
					join(c.Start(parley.Config{Name: "b"}), &others)
				}
				for range backlog {
					_, err := a.Topics.Publish(t.Context(), "news", nil)
					must(t, err)
				}
				time.Sleep(time.Second)

				err := stopWithin(a, row.grace)
				if own.Load() != row.wantOwn {
					t.Errorf("the stopping node handled %d messages, want %d: %v", own.Load(), row.wantOwn, err)
				}
				if left := backlog - own.Load() - others.Load(); left > 0 {
					wantCount(t, err, 1, "published messages not handled")
					wantCount(t, err, left-1, "messages for @g")
				} else {
					must(t, err)
				}
			})
		})
	}
}

// Each message passes through one handler and then two subscriptions of the stopping node.
func TestStopHandlesWhatItsHandlersPublish(t *testing.T) {
	const backlog = 30
	for _, kind := range []string{"push", "accepted", "broadcast", "publish"} {
		for _, group := range []string{"", "g"} {
			t.Run(kind+"@"+group, func(t *testing.T) {
				simulate(t, func(t *testing.T, c *parleytest.Cluster) {
					var self atomic.Pointer[parley.Node]
					var handled atomic.Int64
					pass := func(ctx context.Context, topic string) error {
						time.Sleep(time.Second)
						_, err := self.Load().Topics.Publish(ctx, topic, nil)
						return err
					}
					a := c.Start(parley.Config{Name: "a"})
					b := c.Start(parley.Config{
						Name:             "b",
						Handler:          unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) { return nil, pass(ctx, "second") }),
						BroadcastHandler: broadcast.HandlerFunc(func(ctx context.Context, _ broadcast.Message) error { return pass(ctx, "second") }),
					})
					self.Store(b)
					_, err := b.Topics.Subscribe("third", func(context.Context, pubsub.Message) error { handled.Add(1); return nil })
					must(t, err)
					_, err = b.Topics.Subscribe("second", func(ctx context.Context, _ pubsub.Message) error { return pass(ctx, "third") }, pubsub.Group(group))
					must(t, err)
					subscribeKnown(t, b, func(ctx context.Context, _ pubsub.Message) error { return pass(ctx, "second") })
					c.Converge()
					for range backlog {
						switch kind {
						case "push":
							err = a.Mail.Push(t.Context(), "b", "t", nil)
						case "accepted":
							err = a.Mail.Send(t.Context(), "b", "t", nil, unicast.Accepted)
						case "broadcast":
							err = a.Broadcast.BestEffort("t", nil)
						case "publish":
							_, err = a.Topics.Publish(t.Context(), "news", nil)
						}
						must(t, err)
					}
					time.Sleep(2 * time.Second)

					began := time.Now()
					must(t, stopWithin(b, time.Minute))
					if took := time.Since(began); handled.Load() != backlog || took > 35*time.Second {
						t.Errorf("%d of %d were handled in %v", handled.Load(), backlog, took)
					}
				})
			})
		}
	}
}

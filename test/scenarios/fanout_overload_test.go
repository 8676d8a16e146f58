package scenarios

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// This file tests overload of the calls that every receiver must confirm.

// A confirmedCall sends body to all replicas, and returns the failures by node.
type confirmedCall func(ctx context.Context, n *parley.Node, topic string, body []byte) (map[string]error, error)

var confirmedCalls = map[string]confirmedCall{
	"reliable": func(ctx context.Context, n *parley.Node, topic string, body []byte) (map[string]error, error) {
		receipt, err := n.Broadcast.To(ctx, "@api", topic, body)
		return receipt.Failed, err
	},
	"acked": func(ctx context.Context, n *parley.Node, topic string, body []byte) (map[string]error, error) {
		receipt, err := n.Topics.Publish(ctx, topic, body, parley.Acked)
		return receipt.Failed, err
	},
}

// A confirmedService has replicas that handle broadcasts and published messages one at a time.
type confirmedService struct {
	*service
	send          confirmedCall
	hasNoDeadline bool

	calls, succeeded atomic.Int64
	handled          []*atomic.Int64 // by replica
	started, shed    sync.Map        // bodies
}

func withConfirmedCalls(t *testing.T, callers int, f func(*testing.T, *confirmedService)) {
	for name, send := range confirmedCalls {
		t.Run(name, func(t *testing.T) {
			withService(t, callers, func(t *testing.T, s *service) {
				c := &confirmedService{service: s, send: send}
				f(t, c)
				for body := range c.shed.Range {
					if _, ok := c.started.Load(body); ok {
						t.Fatalf("call %s was reported as shed, but a handler has started", body)
					}
				}
			})
		})
	}
}

func (c *confirmedService) addWorking(durations ...time.Duration) {
	for _, d := range durations {
		c.add(constant(d))
	}
}

func (c *confirmedService) add(work unicast.Handler) {
	handled := new(atomic.Int64)
	c.handled = append(c.handled, handled)
	handle := func(ctx context.Context, body []byte) error {
		c.started.Store(string(body), true)
		defer handled.Add(1)
		_, err := work.Handle(ctx, unicast.Message{})
		return err
	}
	c.addReplica(parley.Config{Handler: parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
		return nil, handle(ctx, m.Body)
	})})
	sub, err := c.replicas[len(c.replicas)-1].Topics.Subscribe("x", func(ctx context.Context, m parley.Published) error { return handle(ctx, m.Body) })
	must(c.t, err)
	must(c.t, sub.Known(c.t.Context()))
}

// call returns an error that the tally counts as shed only if the call was shed for every replica.
func (c *confirmedService) call(ctx context.Context, mail *unicast.Messenger, _ int) error {
	if c.hasNoDeadline {
		ctx = context.WithoutCancel(ctx)
	}
	caller := c.callers[slices.IndexFunc(c.callers, func(n *parley.Node) bool { return n.Mail == mail })]
	body := strconv.FormatInt(c.calls.Add(1), 10)
	failed, err := c.send(ctx, caller, "x", []byte(body))
	if err == nil {
		c.succeeded.Add(1)
		return nil
	}
	for _, replica := range c.replicas {
		e, ok := errors.AsType[*unicast.Error](failed[replica.Name()])
		if !ok || e.Outcome != unicast.NotDelivered || !errors.Is(e, unicast.ErrBusy) {
			return &unicast.Error{Outcome: unicast.Unknown, Err: err}
		}
	}
	c.shed.Store(body, true)
	return failed["r0"]
}

func (c *confirmedService) wantGoodput(capacity, load float64, timeout time.Duration) {
	length := max(6*time.Second, 4*timeout)
	c.offer(load*capacity, max(3*time.Second, 6*timeout), timeout, c.call)
	before := c.succeeded.Load()
	during := c.offer(load*capacity, length, timeout, c.call)
	goodput := float64(c.succeeded.Load()-before) / capacity / length.Seconds()
	c.t.Logf("goodput %.0f%%: %v", 100*goodput, during.wait())
	if goodput < 0.9 {
		c.t.Error("goodput is below 90% of capacity")
	}
	if during.shed < during.failed*9/10 {
		c.t.Error("less than 90% of the failures are NOT DELIVERED for every node")
	}
	c.offer(capacity/2, 2*timeout, timeout, c.call)
	c.offer(capacity/2, 2*time.Second, timeout, c.call).wantNoFailure(c.t)
}

func TestOverloadedBroadcastKeepsGoodput(t *testing.T) {
	for _, load := range []float64{1.2, 3} {
		t.Run(fmt.Sprint(load), func(t *testing.T) {
			withConfirmedCalls(t, 1, func(t *testing.T, c *confirmedService) {
				c.addWorking(14*ms, 20*ms, 17*ms)
				c.wantGoodput(50, load, 500*ms)
				if episodes := friend.Of(c.callers[0].Mail).Overloads(); len(episodes) == 0 || episodes[len(episodes)-1].To != "r1" {
					t.Errorf("got the overloads %v, want that of the slowest replica", episodes)
				}
			})
		})
	}
}

// After the burst, every call times out at the slower replica, which must not be mistaken for a hung one.
func TestOverloadedBroadcastRecoversFromABurst(t *testing.T) {
	withConfirmedCalls(t, 1, func(t *testing.T, c *confirmedService) {
		c.addWorking(12*ms, 20*ms, 12*ms)
		c.burst(60, 500*ms, c.call)
		c.wantGoodput(50, 1.5, 500*ms)
	})
}

func TestOverloadedBroadcastInEveryCase(t *testing.T) {
	testwait.LongOnly(t)
	for name, tt := range map[string]struct {
		callers                     int
		work, timeout, roundTrip    time.Duration
		isLongTailed, hasNoDeadline bool
	}{
		"equal":         {},
		"five callers":  {callers: 5},
		"short timeout": {timeout: 100 * ms},
		"high latency":  {roundTrip: 100 * ms, timeout: time.Second},
		"long tail":     {isLongTailed: true, timeout: 2 * time.Second},
		"no deadline":   {hasNoDeadline: true, work: 100 * ms, timeout: 10 * time.Second},
	} {
		for _, load := range []float64{1.2, 3} {
			t.Run(fmt.Sprint(name, "/", load), func(t *testing.T) {
				withConfirmedCalls(t, max(tt.callers, 1), func(t *testing.T, c *confirmedService) {
					work := cmp.Or(tt.work, 10*ms)
					h := constant(work)
					if tt.isLongTailed {
						h = longTailed(work)
					}
					for range 5 {
						c.add(h)
					}
					if tt.roundTrip > 0 {
						c.SetLinks(parleytest.Link{RoundTrip: tt.roundTrip})
					}
					c.hasNoDeadline = tt.hasNoDeadline
					c.wantGoodput(1/work.Seconds(), load, cmp.Or(tt.timeout, 500*ms))
				})
			})
		}
	}
}

func TestBadMemberLimitsNoBroadcastToTheOthers(t *testing.T) {
	for name, tt := range map[string]struct {
		work  []time.Duration // of the replicas after the first, which is healthy
		isCut bool
	}{
		"hung":         {work: []time.Duration{5 * ms, time.Hour}},
		"most hung":    {work: []time.Duration{time.Hour, time.Hour}},
		"slow":         {work: []time.Duration{5 * ms, 50 * ms}},
		"slow, of two": {work: []time.Duration{400 * ms}},
		"too slow":     {work: []time.Duration{5 * ms, 600 * ms}},
		"cut off":      {work: []time.Duration{5 * ms, 5 * ms}, isCut: true},
	} {
		t.Run(name, func(t *testing.T) {
			withConfirmedCalls(t, 1, func(t *testing.T, c *confirmedService) {
				c.addWorking(5 * ms)
				c.addWorking(tt.work...)
				if tt.isCut {
					c.offer(50, time.Second, 500*ms, c.call).wantNoFailure(t)
					c.Cut("r2")
				}
				r := c.offer(50, 4*time.Second, 500*ms, c.call).wait()
				if got, want := c.handled[0].Load(), c.calls.Load(); got != want {
					t.Errorf("the healthy replica has handled %d of %d calls: %v", got, want, r)
				}
			})
		})
	}
}

func TestBroadcastBurstThatFitsLosesNothing(t *testing.T) {
	for _, hasNoDeadline := range []bool{false, true} {
		withConfirmedCalls(t, 1, func(t *testing.T, c *confirmedService) {
			c.addWorking(40*ms, 40*ms)
			c.hasNoDeadline = hasNoDeadline
			for range 2 {
				c.burst(225, 10*time.Second, c.call).wantNoFailure(t)
			}
		})
	}
}

func TestSlowParallelBroadcastHandlersAreNotLimited(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		for range 2 {
			s.addReplica(parley.Config{Handler: constant(400 * ms), OrderByTopic: true})
		}
		s.offer(100, 4*time.Second, 500*ms, func(ctx context.Context, _ *unicast.Messenger, i int) error {
			_, err := s.callers[0].Broadcast.Reliable(ctx, strconv.Itoa(i), nil)
			return err
		}).wantNoFailure(t)
	})
}

func TestFloodFailsNoReliableBroadcast(t *testing.T) {
	for _, byTopic := range []bool{false, true} {
		withService(t, 2, func(t *testing.T, s *service) {
			s.addReplica(parley.Config{Handler: constant(20 * ms), OrderByTopic: byTopic})
			var flood sync.WaitGroup
			defer flood.Wait()
			flood.Go(func() {
				for range 300 {
					if err := s.callers[0].Broadcast.BestEffort("x", nil); err != nil {
						t.Error(err)
					}
					time.Sleep(10 * ms)
				}
			})
			s.offer(5, 3*time.Second, 500*ms, func(ctx context.Context, _ *unicast.Messenger, _ int) error {
				_, err := s.callers[1].Broadcast.To(ctx, "@api", "x", nil)
				return err
			}).wantNoFailure(t)
		})
	}
}

package client

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// An orphan is a job whose handler is still running after the connection to the agent was lost. The agent may have
// given the job to another worker and never redeliver it, so the listener cancels the handler after orphanTime.
func TestOrphanIsCanceledUnlessItIsDeliveredAgain(t *testing.T) {
	job := func() *task { return &task{message: Message{Kind: api.KindOutbox, ID: "@g/1"}} }
	send := func() *task { return &task{message: Message{Kind: api.KindSend}} }
	for name, test := range map[string]struct {
		slots      int
		arrivals   []*task // messages that arrive after the reconnect
		isCanceled bool
	}{
		"no redelivery":                   {1, nil, true},
		"redelivery":                      {1, []*task{job()}, false},
		"a message blocks the redelivery": {1, []*task{send()}, false},
		"messages wait for another slot":  {2, []*task{send(), send()}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &Listener{log: slog.New(slog.DiscardHandler), opts: api.ListenOptions{Slots: test.slots}, jobs: newStoredJobs()}
				l.handler = func(ctx context.Context, _ Message) ([]byte, error) {
					select {
					case <-ctx.Done():
					case <-t.Context().Done():
					}
					return nil, context.Canceled
				}
				c, orphan := &connection{Listener: l, ctx: t.Context()}, job()
				c.enqueue(orphan)
				synctest.Wait()
				for _, arrival := range test.arrivals {
					arrival.conn = c
					c.enqueue(arrival)
				}
				go c.awaitOrphans()

				time.Sleep(orphanTime)
				synctest.Wait()
				if orphan.ctx.Err() != nil {
					t.Fatalf("the job was canceled within %v", orphanTime)
				}
				time.Sleep(2 * time.Second)
				if cause := context.Cause(orphan.ctx); (cause != nil) != test.isCanceled {
					t.Errorf("the job's context has the cause %v, want canceled=%v", cause, test.isCanceled)
				}
			})
		})
	}
}

func TestCanceledMessageDoesNotWaitForOnLagged(t *testing.T) {
	for name, state := range map[string]func() slots{
		"running": func() slots { return slots{isReportingGap: true} },
		"queued":  func() slots { return slots{queue: []*task{{kind: gapTask}}, isWorkerStarting: true} },
	} {
		c := &connection{Listener: &Listener{opts: api.ListenOptions{Slots: 2}, slots: state()}}
		c.enqueue(&task{conn: c, message: Message{Kind: api.KindSend}})
		c.cancel(0, "timeout")
		if slices.ContainsFunc(c.queue, (*task).isMessage) {
			t.Errorf("while the call of OnLagged is %s, a canceled message stays in the queue", name)
		}
	}
}

func TestExpiredMessageDoesNotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started []string
		l := &Listener{opts: api.ListenOptions{Slots: 1}, isSubscription: true}
		l.handler = func(_ context.Context, m Message) ([]byte, error) {
			started = append(started, m.ID)
			time.Sleep(time.Minute)
			return nil, nil
		}
		c := &connection{Listener: l}
		for _, ttl := range []time.Duration{time.Second, 2 * time.Second, time.Hour} {
			c.dispatch(&frame.FromAgent{Type: frame.TypeMessage, Message: api.Message{ID: ttl.String(), Expires: time.Now().Add(ttl)}})
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		if want := []string{"1s", "1h0m0s"}; !slices.Equal(started, want) {
			t.Errorf("started the messages with the TTLs %v, want %v", started, want)
		}
	})
}

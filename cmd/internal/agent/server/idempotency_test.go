package server

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// slowAgent takes a minute to deliver each message, and reports the outcome of each delivery.
type slowAgent struct {
	*fakeAgent
	ended chan error
}

func (a slowAgent) Deliver(ctx context.Context, _ api.Delivery) (api.Result, error) {
	select {
	case <-time.After(time.Minute):
	case <-ctx.Done():
	}
	a.ended <- ctx.Err()
	return api.Result{}, ctx.Err()
}

func TestOnlyAMessageWithAKeyOutlivesItsCaller(t *testing.T) {
	for name, c := range map[string]struct {
		key      string
		timeout  time.Duration
		capacity int
		closes   bool
		waited   time.Duration // how long the caller waits; it cancels after a second
		delivery error
	}{
		"no key":          {"", time.Hour, 1 << 20, false, time.Second, context.Canceled},
		"a key":           {"k", time.Hour, 1 << 20, false, time.Second, nil},
		"its timeout":     {"k", 2 * time.Second, 1 << 20, false, time.Second, context.DeadlineExceeded},
		"no capacity":     {"k", time.Hour, 0, false, time.Minute, nil},
		"the agent stops": {"k", time.Hour, 1 << 20, true, time.Second, context.Canceled},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := slowAgent{newFakeAgent(), make(chan error, 1)}
			b := newBase(nil, a, slog.New(slog.DiscardHandler), limits{abandoned: c.capacity}, 0)
			defer b.stop()
			caller, giveUp := context.WithTimeout(t.Context(), c.timeout)
			time.AfterFunc(time.Second, giveUp)
			began := time.Now()
			_, err := b.deliver(caller, api.Delivery{Kind: api.KindSend, Node: "n", Key: c.key})
			if waited := time.Since(began); waited != c.waited || errors.Is(err, context.Canceled) != (waited == time.Second) {
				t.Errorf("%s: the caller got %v after %v, want a return after %v", name, err, waited, c.waited)
			}
			if c.closes {
				b.stop()
			}
			b.serving.Wait()
			if got := <-a.ended; got != c.delivery || b.abandoned.left != c.capacity {
				t.Errorf("%s: got delivery result %v and %d bytes of capacity, want %v and the full capacity", name, got, b.abandoned.left, c.delivery)
			}
		})
	}
}

package unicast_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/unicast"
)

// Whatever a call waits for on its receiver, the calls behind it on the connection are answered at once.
func TestCallThatWaitsDelaysNoOther(t *testing.T) {
	const roundTrip = 2 * time.Millisecond // an upper bound; the first call on a topic of a group may need two
	sleepy := unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
		wait, _ := time.ParseDuration(m.Topic)
		time.Sleep(wait)
		return m.Body, nil
	})
	for name, c := range map[string]struct {
		to      string
		handler unicast.Handler
		options []unicast.CallOption
	}{
		"by name":         {"w1", sleepy, nil},
		"borrowed":        {"w1", unicast.Borrow(sleepy), nil},
		"to a group":      {"@workers", sleepy, nil},
		"with slots":      {"@workers", unicast.Limit(100, sleepy), nil},
		"for a duplicate": {"w1", sleepy, []unicast.CallOption{unicast.Key("k")}},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			listen(t, grouped{w.node("w1")}, c.handler, unicast.Config{})
			m := listen(t, grouped{w.node("front")}, nil, unicast.Config{})
			if _, err := m.Request(t.Context(), c.to, "0s", nil); err != nil {
				t.Fatal(err)
			}
			var callers sync.WaitGroup
			ask := func(wait time.Duration, body string, options ...unicast.CallOption) {
				callers.Go(func() {
					begun := time.Now()
					reply, err := m.Request(t.Context(), c.to, wait.String(), []byte(body), options...)
					if took := time.Since(begun); string(reply) != body || took > wait+2*roundTrip {
						t.Errorf("a handler of %v: got %q and %v after %v, want %q", wait, reply, err, took, body)
					}
				})
			}
			for range 2 {
				ask(time.Second, "slow", c.options...)
			}
			time.Sleep(roundTrip)
			ask(0, "behind")
			callers.Wait()
			for i := range 64 {
				ask(300*time.Microsecond, fmt.Sprint("body ", i))
			}
			callers.Wait()
		})
	}
}

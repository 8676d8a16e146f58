package parley_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

// stallingContext simulates a stalling machine: each call of Deadline takes a second.
type stallingContext struct{ context.Context }

func (c stallingContext) Deadline() (time.Time, bool) {
	time.Sleep(time.Second)
	return c.Context.Deadline()
}

func TestStalledShutdownReportsUnhandledMessages(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		n := open(t, c.Config(parley.Config{Name: "a"}))
		_, err := n.Topics.Subscribe("t", func(ctx context.Context, _ pubsub.Message) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 5 {
			if _, err := n.Topics.Publish(t.Context(), "t", nil); err != nil {
				t.Fatal(err)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = friend.Of(n).Shutdown(stallingContext{ctx}, wiring.ShutdownHooks{Overtime: time.Minute})
		if !strings.Contains(fmt.Sprint(err), "5 published messages not handled") {
			t.Error(err)
		}
		time.Sleep(time.Minute) // let the steps that Shutdown abandoned finish
	})
}

package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestShutdownDoesNotWaitForOutboxReceivers(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		handled := make(chan string, 3)
		slow := c.Start(parley.Config{Name: "slow", Handler: unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			time.Sleep(8 * time.Second)
			handled <- m.Topic
			return nil, nil
		})})
		var shop *parley.Node
		cfg := parley.Config{Name: "shop", DataDir: t.TempDir(), Handler: unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			time.Sleep(2 * time.Second)
			_, err := shop.Outbox.Put(ctx, "slow", "draining", nil, outbox.Options{})
			return nil, err
		})}
		shop = c.Start(cfg)
		if _, err := shop.Outbox.Put(t.Context(), "slow", "in flight", nil, outbox.Options{}); err != nil {
			t.Fatal(err)
		}
		sent := make(chan error, 1)
		go func() { sent <- slow.Mail.Send(t.Context(), "shop", "order", nil) }()
		time.Sleep(time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if err := shop.Shutdown(ctx); err != nil {
			t.Error(err)
		}
		if err := <-sent; err != nil {
			t.Errorf("a handler's Put during Shutdown failed: %v", err)
		}
		ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := c.Start(cfg).Outbox.Flush(ctx); err != nil {
			t.Fatal(err)
		}
		if len(handled) != 2 || <-handled != "in flight" || <-handled != "draining" {
			t.Error("the two messages were not handled once and in order")
		}
	})
}

// The receiver is killed at different points of its shutdown, while it is handling a message.
func TestOutboxReachesAReceiverKilledWhileLeaving(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		shop := c.Start(parley.Config{Name: "shop", DataDir: t.TempDir()})
		for _, delay := range []time.Duration{time.Millisecond, 3750 * time.Millisecond} {
			for _, away := range []time.Duration{0, 20 * time.Second} {
				old := c.Start(parley.Config{Name: "billing", Handler: unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
					<-ctx.Done()
					return nil, unicast.ErrBusy
				})})
				if _, err := shop.Outbox.Put(t.Context(), "billing", "", nil, outbox.Options{}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				go old.Shutdown(ctx)
				time.Sleep(delay)
				c.Kill("billing")
				cancel()
				time.Sleep(away)
				next := c.Start(parley.Config{Name: "billing", Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
					return nil, nil
				})})
				time.Sleep(3 * time.Second)
				if next.Inbox.Stats().Handled != 1 {
					t.Fatalf("killed after %v, down for %v: the new instance did not handle the message: %+v", delay, away, shop.Outbox.Receivers())
				}
				c.Stop("billing")
			}
		}
	})
}

package parleytest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// runBilling is an example service that starts its own node.
func runBilling(ctx context.Context, cfg parley.Config) error {
	mux := parley.NewMux()
	parley.Receive(mux, "invoice", func(context.Context, parley.Message, int) error { return nil })
	cfg.Handler = mux
	node, err := parley.Start(cfg)
	if err != nil {
		return err
	}
	return node.Run(ctx, nil)
}

// A test runs its service on the simulated network, and stops it as SIGTERM would.
func ExampleCluster_Config() {
	t := new(exampleT) // in a test, use its *testing.T
	defer t.end()
	ctx := context.Background()

	c := parleytest.New(t)
	shop := c.Start(parley.Config{Name: "shop"})
	cfg := c.Config(parley.Config{Name: "billing"})
	ended := make(chan error)
	go func() { ended <- runBilling(ctx, cfg) }()
	c.Converge()
	fmt.Println("invoice:", parley.Send(ctx, shop, "billing", "invoice", 7))

	c.Stop("billing")
	fmt.Println("service:", <-ended)
	c.Converge()
	billing, _ := shop.Cluster.Member("billing")
	fmt.Println("billing has", billing.Status)
	// Output:
	// invoice: <nil>
	// service: <nil>
	// billing has left
}

func TestBillingCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		shop := c.Start(parley.Config{Name: "shop"})
		go runBilling(t.Context(), c.Config(parley.Config{Name: "billing"}))
		c.Converge() // waits until billing has started and joined

		c.Kill("billing")
		c.Converge() // the failure is detected, in simulated time
		if err := parley.Send(t.Context(), shop, "billing", "invoice", 7); !errors.Is(err, parley.ErrFailed) {
			t.Error(err)
		}
	})
}

func TestBillingIsPartitioned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		shop := c.Start(parley.Config{Name: "shop"})
		go runBilling(t.Context(), c.Config(parley.Config{Name: "billing"}))
		c.Converge()

		c.Cut("billing") // billing can no longer reach the other nodes
		c.Converge()
		if err := parley.Send(t.Context(), shop, "billing", "invoice", 7); !errors.Is(err, parley.ErrFailed) {
			t.Error(err)
		}

		c.Heal()
		c.Converge()
		if err := parley.Send(t.Context(), shop, "billing", "invoice", 7); err != nil {
			t.Error(err)
		}
	})
}

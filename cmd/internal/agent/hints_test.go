package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func TestHintLookupsAreRateLimited(t *testing.T) {
	for _, c := range []struct {
		duration time.Duration // duration of one lookup
		want     int           // lookups per minute
	}{{0, 60}, {750 * time.Millisecond, 4}} {
		synctest.Test(t, func(t *testing.T) {
			var budget hintLimiter
			looks := 0
			for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(10 * time.Millisecond) {
				budget.try(func() {
					looks++
					budget.try(func() { t.Error("two lookups ran concurrently") })
					time.Sleep(c.duration)
				})
			}
			if looks != c.want {
				t.Errorf("got %d lookups of %v in a minute, want %d", looks, c.duration, c.want)
			}
		})
	}
}

// Such a node counts each query as a message without a listener.
func TestANodeWithoutTheTopicsQueryIsAskedOnce(t *testing.T) {
	t.Parallel()
	a := startAgent(t)
	cfg := a.cfg.Cluster
	cfg.Name = "service"
	service, err := parley.Start(parley.Config{Seeds: []string{a.Cluster.Addr()}, Cluster: cfg})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = service.Shutdown(t.Context()) }() // after Close the agent would still probe it
	if err := service.Join(t.Context()); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the agent knows the service", func() bool {
		_, err := a.Cluster.Lookup("service", unicast.ServiceRep)
		return err == nil
	})
	for range 5 {
		_, _ = a.Nearby(t.Context(), api.Miss{Kind: api.KindPublish, Topic: "orders"})
	}
	if got := service.Mail.Stats().Ping.NoListener; got != 1 {
		t.Errorf("the service counts %d requests without a listener, want 1", got)
	}
}

package netconn_test

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func serveSlowly(t *testing.T, node *parley.Node, delay time.Duration) {
	go http.Serve(listen(t, node, "http"), http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(delay) }))
}

// burst sends count concurrent HTTP requests to b, and waits for the responses.
func burst(t *testing.T, from *parley.Node, count int) {
	client := &http.Client{Transport: from.Net.HTTPTransport("http")}
	var requests sync.WaitGroup
	for range count {
		requests.Go(func() {
			resp, err := client.Get("http://b/")
			if err != nil {
				t.Error(err)
				return
			}
			resp.Body.Close()
		})
	}
	requests.Wait()
}

// dialUntilError opens up to 1000 connections to b, and returns how many succeeded before the first error.
func dialUntilError(t *testing.T, from *parley.Node) (count int, err error) {
	for ; count < 1000; count++ {
		if _, err := from.Dial(t.Context(), "b", "echo"); err != nil {
			return count, err
		}
	}
	return count, nil
}

func TestIdleConnectionsAreEvictedWhenRelayIsFull(t *testing.T) {
	testwait.Heavy(t)
	simulatePlain(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		serveEcho(t, b, "echo")
		serveSlowly(t, b, 10*time.Second)
		c.CutLink("a", "b")
		burst(t, a, 100)
		_, err := a.Mail.Ping(t.Context(), "b")
		must(t, err)

		count, err := dialUntilError(t, a)
		wantError(t, err, nil, "via m", "has reached its limit of relayed connections")
		if idle := a.Net.Stats().Outgoing - count; idle > 0 || count < 200 {
			t.Errorf("got %d successful dials and %d idle connections, want at least 200 and 0", count, idle)
		}
		if a.Mail.Stats().Evictions == 0 {
			t.Error("the Messenger did not evict its idle connection")
		}

		// Retries of rejected dials must stay within the relay's rate limit for this node, because messages share that
		// limit.
		var dials sync.WaitGroup
		for range 40 {
			dials.Go(func() {
				if _, err := a.Dial(t.Context(), "b", "echo"); !errors.Is(err, underlay.ErrRelayFull) {
					t.Errorf("dial beyond the limit: got %v, want ErrRelayFull", err)
				}
			})
		}
		dials.Wait()

		// Even at its limit of connections, the relay still has capacity for messages.
		_, err = a.Mail.Ping(t.Context(), "b")
		must(t, err)
	})
}

func TestDialToLeafDoesNotWaitForFinishedRequests(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		c.SetDialable("b", false)
		b := start(c, "b")
		serveEcho(t, b, "echo")
		serveSlowly(t, b, time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			burst(t, a, 300)
			time.AfterFunc(time.Second, cancel)
		}()
		time.Sleep(300 * time.Millisecond)
		_, err := a.Dial(ctx, "b", "echo")
		<-ctx.Done()
		must(t, err)
	})
}

package scenarios

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

const ttl = time.Second

// A timedSend sends a body with a TTL.
type timedSend func(ctx context.Context, n *parley.Node, body []byte) error

func sendWithTTL(to string, options ...parley.CallOption) timedSend {
	return func(ctx context.Context, n *parley.Node, body []byte) error {
		return n.Mail.Send(ctx, to, "t", body, append([]parley.CallOption{parley.TTL(ttl)}, options...)...)
	}
}

func storeWithTTL(to string) timedSend {
	return func(ctx context.Context, n *parley.Node, body []byte) error {
		_, err := n.Outbox.Put(ctx, to, "t", body, outbox.Options{TTL: ttl})
		return err
	}
}

// startTimedPair starts a sender and a worker, which fails the test if a handler starts after the TTL.
func startTimedPair(t *testing.T, c *parleytest.Cluster) (web *parley.Node, handled *atomic.Int64) {
	handled = new(atomic.Int64)
	worker := c.Start(parley.Config{Name: "worker", Handler: parley.HandlerFunc(func(_ context.Context, m parley.Message) ([]byte, error) {
		handled.Add(1)
		if age := time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(m.Body)))); age > ttl+time.Millisecond { // the wire rounds up
			t.Errorf("a handler started %v after a call with a TTL of %v", age, ttl)
		}
		return nil, nil
	})})
	must(t, worker.Enter("workers"))
	web = c.Start(parley.Config{Name: "web", DataDir: t.TempDir()})
	c.Converge()
	return web, handled
}

// sendNow sends a body that begins with the current time.
func sendNow(t *testing.T, web *parley.Node, send timedSend, size int) {
	body := make([]byte, size)
	binary.BigEndian.PutUint64(body, uint64(time.Now().UnixNano()))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := send(ctx, web, body); err != nil && !errors.Is(err, unicast.ErrExpired) {
		t.Errorf("got %v, want nil or ErrExpired", err)
	}
}

// sendFor sends ten messages a second for five seconds while disturb runs, and returns how many handlers started.
func sendFor(t *testing.T, c *parleytest.Cluster, send timedSend, size int, disturb func()) int64 {
	web, handled := startTimedPair(t, c)
	var callers sync.WaitGroup
	callers.Go(disturb)
	for range 50 {
		callers.Go(func() { sendNow(t, web, send, size) })
		time.Sleep(100 * time.Millisecond)
	}
	callers.Wait()
	time.Sleep(20 * time.Second)
	return handled.Load()
}

func TestHandlerNeverStartsAfterTheTTL(t *testing.T) {
	for name, send := range map[string]timedSend{
		"by name":            sendWithTTL("worker"),
		"accepted":           sendWithTTL("worker", unicast.Accepted),
		"to a group":         sendWithTTL("@workers"),
		"stored for a node":  storeWithTTL("worker"),
		"stored for a group": storeWithTTL("@workers"),
	} {
		t.Run(name+"/partition", func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				handled := sendFor(t, c, send, 8, func() {
					time.Sleep(time.Second)
					c.Cut("worker")
					time.Sleep(2 * time.Second)
					c.Heal()
				})
				if handled < 10 {
					t.Errorf("%d handlers started, want at least the 10 from before the partition", handled)
				}
			})
		})
		t.Run(name+"/full link", func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				c.SetLinks(parleytest.Link{Rate: 2_000_000})
				if sendFor(t, c, send, 64<<10, func() {}) == 0 {
					t.Error("no handler started")
				}
			})
		})
		t.Run(name+"/high latency", func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				c.SetLinks(parleytest.Link{RoundTrip: 100 * time.Millisecond})
				if handled := sendFor(t, c, send, 8, func() {}); handled != 50 {
					t.Errorf("%d handlers started, want all 50", handled)
				}
			})
		})
	}
}

// A large batch needs a connection of its own, and the partition delays that dial.
func TestTTLOfAStoredMessageIncludesTheDial(t *testing.T) {
	for cut, want := range map[time.Duration]int64{0: 2, ttl + ttl/2: 1} {
		t.Run(cut.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				c.SetLinks(parleytest.Link{RoundTrip: 20 * time.Millisecond})
				web, handled := startTimedPair(t, c)
				sendNow(t, web, storeWithTTL("worker"), 8)
				time.Sleep(ttl)
				if cut > 0 {
					c.Cut("worker")
					time.AfterFunc(cut, c.Heal)
				}
				sendNow(t, web, storeWithTTL("worker"), 64<<10)
				time.Sleep(20 * time.Second)
				if got := handled.Load(); got != want {
					t.Errorf("%d handlers started, want %d", got, want)
				}
			})
		})
	}
}

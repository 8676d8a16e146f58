//go:build integration

package released

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A secured cluster of three members and a leaf is upgraded one agent at a time, while a program at each agent sends
// and handles every kind of acknowledged message. No acknowledged message may be lost, and none may be handled twice.
func TestRollingUpgradeUnderTraffic(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	m, names := harness.NewMachine(t), []string{"seed", "m2", "leaf", "m3"}
	flags := make(map[string][]string)
	for _, name := range names {
		flags[name] = []string{"--data-dir", name, "--bind", freeport.Addr(t), "--grace", testwait.Limit.String()}
	}
	m.Start(released, slices.Concat([]string{"init", "--setup", "--ca", "ca"}, flags["seed"], []string{"seed"})...).End(0)
	flags["leaf"] = append(flags["leaf"], "--leaf=on")

	agents := map[string]*harness.Agent{"seed": releasedAgent(m, released, "seed", flags["seed"]...)}
	for _, name := range names[1:] {
		invitation := strings.TrimSpace(agents["seed"].Parley("ca", "invite", "--ca", "ca", name).End(0))
		agents[name] = releasedAgent(m, released, name, append(flags[name], "--join", invitation)...)
	}

	load := startTraffic(t, m, names)
	load.awaitProgress("before the upgrade")
	for _, name := range names {
		agents[name].Parley("leave").End(0)
		agents[name].End(0)
		agents[name] = releasedAgent(m, current, name, flags[name]...)
		load.awaitProgress("after the upgrade of " + name)
	}
	load.stop()
	for _, a := range agents {
		a.Until("its outbox is empty", harness.Paced(func() bool { return a.Parley("outbox", "ls", "--json").End(0) == "" }))
	}
	load.check()
}

// A sendFunc sends one message with the given body. If the message has several receivers, it returns those that
// acknowledged the message. Otherwise it returns nil.
type sendFunc func(ctx context.Context, c *client.Client, peer, body string) (receivers []string, err error)

var trafficKinds = map[string]sendFunc{
	"send": func(ctx context.Context, c *client.Client, peer, body string) ([]string, error) {
		return nil, c.Send(ctx, peer, "t", []byte(body), client.Wait())
	},
	"group request": func(ctx context.Context, c *client.Client, _, body string) ([]string, error) {
		_, err := c.Request(ctx, "@workers", "t", []byte(body), client.Wait())
		return nil, err
	},
	"stored message": func(ctx context.Context, c *client.Client, peer, body string) ([]string, error) {
		_, err := c.Put(ctx, peer, "t", []byte(body))
		return nil, err
	},
	"job": func(ctx context.Context, c *client.Client, _, body string) ([]string, error) {
		_, err := c.Put(ctx, "@workers", "t", []byte(body))
		return nil, err
	},
	"broadcast": func(ctx context.Context, c *client.Client, _, body string) ([]string, error) {
		receipt, err := c.Broadcast(ctx, "t", []byte(body))
		return append([]string{}, receipt.Handled...), err
	},
	"publish": func(ctx context.Context, c *client.Client, _, body string) ([]string, error) {
		receipt, err := c.Publish(ctx, "news", []byte(body), client.Acked())
		return append([]string{}, receipt.Handled...), err
	},
}

// traffic sends every kind of message from every agent, and records what happens to each message.
type traffic struct {
	t       *testing.T
	streams []string // the combinations of kind and sender
	stopped atomic.Bool
	senders sync.WaitGroup

	mu        sync.Mutex
	successes map[string]int      // by stream, since the last awaitProgress began
	outcomes  map[string]outcome  // by body
	handledAt map[string][]string // the nodes that handled each body
}

type outcome struct {
	receivers []string // see sendFunc
	err       error
}

func startTraffic(t *testing.T, m *harness.Machine, nodes []string) *traffic {
	l := &traffic{t: t, successes: make(map[string]int), outcomes: make(map[string]outcome), handledAt: make(map[string][]string)}
	t.Cleanup(l.stop)
	for _, node := range nodes {
		l.receive(newClient(t, m, node), node)
	}
	for i, node := range nodes {
		c, peer := newClient(t, m, node), nodes[(i+1)%len(nodes)]
		for kind, send := range trafficKinds {
			stream := kind + " from " + node
			l.streams = append(l.streams, stream)
			l.senders.Go(func() { l.keepSending(c, peer, stream, send) })
		}
	}
	return l
}

func (l *traffic) receive(c *client.Client, node string) {
	record := func(_ context.Context, m client.Message) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.handledAt[string(m.Body)] = append(l.handledAt[string(m.Body)], node)
		return nil
	}
	handle := func(ctx context.Context, m client.Message) ([]byte, error) { return nil, record(ctx, m) }
	_, err := c.Listen(l.t.Context(), "t", handle, client.InGroup("@workers"), client.Slots(16))
	check(l.t, err)
	_, err = c.Subscribe(l.t.Context(), "news", record)
	check(l.t, err)
}

func (l *traffic) keepSending(c *client.Client, peer, stream string, send sendFunc) {
	for n := 0; !l.stopped.Load(); n++ {
		body := fmt.Sprint(stream, " ", n)
		receivers, err := send(l.t.Context(), c, peer, body)
		l.mu.Lock()
		l.outcomes[body] = outcome{receivers, err}
		if err == nil {
			l.successes[stream]++
		}
		l.mu.Unlock()
		time.Sleep(25 * time.Millisecond) // a slow restart must not build up a backlog that takes long to process
	}
}

// awaitProgress waits until every agent has sent further messages of every kind.
func (l *traffic) awaitProgress(when string) {
	l.mu.Lock()
	clear(l.successes)
	l.mu.Unlock()
	testwait.For(l.t, "messages of every kind succeed "+when, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !slices.ContainsFunc(l.streams, func(stream string) bool { return l.successes[stream] < 5 })
	})
}

func (l *traffic) stop() {
	l.stopped.Store(true)
	l.senders.Wait()
}

// check compares the outcome that each sender saw with what the handlers saw.
func (l *traffic) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	failures := 0
	for body, o := range l.outcomes {
		if !o.agreesWith(l.handledAt[body]) {
			l.t.Errorf("%q was handled at %v, but its sender saw the receivers %v and the error %v", body, l.handledAt[body], o.receivers, o.err)
		}
		if o.err != nil {
			failures++
		}
	}
	l.t.Logf("of %d messages, %d were reported as failed", len(l.outcomes), failures)
}

func (o outcome) agreesWith(handledAt []string) bool {
	switch {
	case o.receivers != nil:
		isRepeated := len(slices.Compact(slices.Sorted(slices.Values(handledAt)))) < len(handledAt)
		return !isRepeated && len(missing(o.receivers, handledAt)) == 0
	case o.err == nil:
		return len(handledAt) == 1
	case errors.Is(o.err, client.ErrNotDelivered):
		return len(handledAt) == 0
	}
	return errors.Is(o.err, client.ErrUnknownOutcome) && len(handledAt) <= 1
}

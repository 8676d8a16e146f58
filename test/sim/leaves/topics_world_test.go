//go:build integration

package leaves

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/pubsub"
)

// device configures a typical fleet device: a leaf that saves power and tracks other leaves on demand.
func device(cfg *parley.Config) {
	cfg.Cluster.Leaf = cluster.LeafAlways
	cfg.Cluster.LeavesOnDemand = true
	cfg.Cluster.SavePower = true
}

func command(cfg *parley.Config) {
	cfg.Cluster.Observer = true
	cfg.Cluster.LeavesOnDemand = true
	cfg.Handler = nil
}

// An inbox is a subscription that records the bodies it receives.
type inbox struct {
	*pubsub.Subscription

	mu     sync.Mutex
	bodies []string
	missed int
}

func (in *inbox) String() string {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.missed > 0 {
		return fmt.Sprint(in.bodies, " missed ", in.missed)
	}
	return fmt.Sprint(in.bodies)
}

func (in *inbox) count() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.bodies)
}

// listen subscribes without waiting for the publishers.
func (w *world) listen(n *node, pattern string, options ...pubsub.SubscribeOption) *inbox {
	w.t.Helper()
	in := new(inbox)
	options = append(options, pubsub.OnLagged(func(missed int) {
		in.mu.Lock()
		defer in.mu.Unlock()
		in.missed += missed
	}))
	var err error
	in.Subscription, err = n.Topics.Subscribe(pattern, func(_ context.Context, m pubsub.Message) error {
		in.mu.Lock()
		defer in.mu.Unlock()
		in.bodies = append(in.bodies, string(m.Body))
		return nil
	}, options...)
	must(w.t, err)
	return in
}

func (w *world) known(in *inbox, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), limit)
	defer cancel()
	return in.Known(ctx)
}

func (w *world) subscribe(n *node, pattern string, options ...pubsub.SubscribeOption) *inbox {
	w.t.Helper()
	in := w.listen(n, pattern, options...)
	must(w.t, w.known(in, time.Minute))
	return in
}

func (w *world) publish(n *node, topic, body string, options ...pubsub.PublishOption) pubsub.Receipt {
	w.t.Helper()
	r, err := n.Topics.Publish(w.t.Context(), topic, []byte(body), options...)
	must(w.t, err)
	return r
}

// handledBy publishes with Acked and checks which nodes handled the message.
func (w *world) handledBy(n *node, topic string, want ...string) {
	w.t.Helper()
	if r := w.publish(n, topic, topic, pubsub.Acked); !slices.Equal(r.Handled, want) {
		w.t.Errorf("%s from %s: %+v, want it handled by %v", topic, n.Name(), r, want)
	}
}

// receives waits until in.String() equals want, and checks that it stays so.
func (w *world) receives(in *inbox, want string) {
	w.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); in.String() != want && time.Now().Before(deadline); {
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(2 * time.Second) // allow time for a duplicate
	if got := in.String(); got != want {
		w.t.Errorf("received %s, want %s", got, want)
	}
}

// subscribers starts leaves that each subscribe to a separate topic.
func (w *world) subscribers(count int) (all []*node) {
	for i := range count {
		n := w.leaf(fmt.Sprint("dev-", i), device)
		w.subscribe(n, "config."+n.Name())
		all = append(all, n)
	}
	time.Sleep(5 * time.Second)
	return all
}

// undisturbed runs f and fails the test if any of the nodes makes or serves a pub/sub call during it.
func (w *world) undisturbed(what string, nodes []*node, f func()) {
	w.t.Helper()
	time.Sleep(2 * time.Minute) // idle connections close, so any call needs a new one
	activity := func(n *node) string {
		topics, mail := n.Topics.Stats(), n.Mail.Stats()
		return fmt.Sprintf("%+v %+v", topics, mail)
	}
	var before []string
	for _, n := range nodes {
		before = append(before, activity(n))
	}
	f()
	time.Sleep(5 * time.Second)
	for i, n := range nodes {
		if after := activity(n); after != before[i] {
			w.t.Errorf("%s caused activity at %s:\nbefore: %s\nafter:  %s", what, n.Name(), before[i], after)
			return
		}
	}
}

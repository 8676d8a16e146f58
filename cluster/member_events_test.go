package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestEventsSubscribesWhenCalled(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		ctx, cancel := context.WithCancel(context.Background())
		events := n.Events(ctx)
		if err := n.SetTags(map[string]string{"a": "1"}); err != nil {
			t.Fatal(err)
		}
		for e := range events {
			if e.Type != EventUpdated || e.Member.Name != "node1" || e.Member.Tags["a"] != "1" || e.Time.IsZero() {
				t.Errorf("got event %+v, want an update of node1 with its tag and a time", e)
			}
			e.Member.Tags["a"] = "mine"
			break
		}
		if m, _ := n.Member("node1"); m.Tags["a"] != "1" {
			t.Error("the event was not a copy")
		}
		n.roster.RLock()
		left := len(n.events.subscribers)
		n.roster.RUnlock()
		if left != 0 {
			t.Errorf("got %d subscriptions after the loop, want 0", left)
		}
		unused := n.Events(ctx)
		cancel()
		for range unused {
			t.Error("got an event after cancellation")
		}
		testwait.For(t, "a subscription that nobody read ends with its context", func() bool {
			n.roster.RLock()
			defer n.roster.RUnlock()
			return len(n.events.subscribers) == 0
		})
	})
}

func TestSlowSubscriberGetsLaggedEvent(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		events := n.Events(context.Background())
		const more = 300
		n.roster.Lock()
		for i := range eventQueue + more {
			n.events.emitLocked(EventUpdated, testRecord(fmt.Sprint(i), 1, 1, Alive))
		}
		n.roster.Unlock()
		_ = n.Close() // queued events are still delivered
		var got []Event
		for e := range events {
			got = append(got, e)
		}
		if len(got) != eventQueue+1 || got[0].Type != EventLagged || got[0].Lost != more {
			t.Fatalf("got %d events starting with %+v, want %d starting with EventLagged and Lost %d", len(got), got[0], eventQueue+1, more)
		}
		for i, e := range got[1:] {
			if e.Member.Name != fmt.Sprint(more+i) {
				t.Fatalf("event %d is about %s, want %d", i, e.Member.Name, more+i)
			}
		}
		if s := n.Stats(); s.EventsDropped < more {
			t.Errorf("got EventsDropped %d, want at least %d", s.EventsDropped, more)
		}
		for range n.Events(context.Background()) {
			t.Error("got an event from a closed node")
		}
	})
}

// The test alternates between overflowing the queue and reading from it.
func TestEveryEventIsDeliveredOrCountedAsLost(t *testing.T) {
	n, s := isolated(t), new(subscription)
	n.events.subscribers[s] = struct{}{}
	sent, read, lost := 0, 0, 0
	for round := range 20 {
		for range 100 + 137*round {
			n.events.emitLocked(EventConflict, &roster.Record{Epoch: uint64(sent)})
			sent++
		}
		for range 61 * round {
			e, ok := s.next(n.ctx, nil)
			if !ok {
				break
			}
			if e.Type == EventLagged {
				lost += e.Lost
				continue
			}
			if int(e.Member.Epoch) != read+lost {
				t.Fatalf("round %d: got event %d, want %d", round, int(e.Member.Epoch), read+lost)
			}
			read++
		}
	}
	if lost == 0 || read == 0 || sent != read+lost+s.lost+len(s.queue) {
		t.Errorf("sent %d, read %d, lost %d; want some read, some lost and all accounted for", sent, read, lost)
	}
}

func TestProviders(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		ctx, cancel := context.WithCancel(testContext(t))
		sets := make(chan map[string]Endpoint)
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer close(sets)
			for set := range nodes[0].Providers(ctx, "mail") {
				select {
				case sets <- set:
				case <-ctx.Done():
				}
			}
		}()
		// until skips intermediate sets until one has exactly the wanted nodes.
		until := func(what string, want ...string) {
			t.Helper()
			for set := range sets {
				if slices.Equal(slices.Sorted(maps.Keys(set)), want) {
					return
				}
			}
			t.Fatalf("never saw %s", what)
		}
		if set := <-sets; set == nil || len(set) != 0 {
			t.Errorf("got first set %v, want an empty non-nil map", set)
		}
		for _, n := range nodes {
			if err := n.Advertise("mail", ":1111"); err != nil {
				t.Fatal(err)
			}
		}
		until("both", "node1", "node2")
		if err := nodes[1].Advertise("mail", ":2222"); err != nil {
			t.Fatal(err)
		}
		for set := range sets { // waits for the new endpoint
			if set["node2"].URL == "tcp://127.0.0.1:2222" {
				break
			}
		}
		if err := nodes[0].Withdraw("mail"); err != nil {
			t.Fatal(err)
		}
		until("a withdrawal", "node2")
		old := nodes[1].Instance()
		_ = nodes[1].Close()
		again := start(t, "node2")
		if err := again.Advertise("mail", ":2222"); err != nil {
			t.Fatal(err)
		}
		join(t, again, nodes[0])
		for set := range sets { // same endpoint, but a new instance
			if e, ok := set["node2"]; ok && e.Instance == again.Instance() && e.Instance != old {
				break
			}
		}
		if err := again.Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		until("a leave")
		cancel()
		<-done

		for range nodes[0].Providers(context.Background(), "mail") {
			_ = nodes[0].Close() // ends the loop
		}
		for range nodes[0].Providers(context.Background(), "mail") {
			t.Error("got a set from a closed node")
		}
	})
}

func TestSecondLoopOverEventsReturnsImmediately(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a")
		events := n.Events(testContext(t))
		if err := n.SetTags(map[string]string{"x": "y"}); err != nil {
			t.Fatal(err)
		}
		for range events {
			break
		}
		for e := range events {
			t.Errorf("a second loop got %+v", e)
		}
	})
}

func TestWatchYieldsTheLiveMembers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "a")
		var updates []string
		done := make(chan struct{})
		go func() {
			defer close(done)
			for members := range a.Watch(t.Context()) {
				var line []string
				for _, m := range members {
					line = append(line, m.Name+m.Tags["zone"])
					m.Tags["zone"] = "mine"
				}
				updates = append(updates, strings.Join(line, " "))
			}
		}()
		after := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		join := func(name string) *Node {
			n := start(t, name)
			_, err := n.Join(t.Context(), a.Addr())
			after(err)
			return n
		}
		after(nil)
		b, c := join("b"), join("c")
		after(b.SetTags(map[string]string{"zone": "1"}))
		after(b.Leave(t.Context()))
		after(c.Close())
		after(a.Close())
		<-done
		if want := []string{"a", "a b", "a b c", "a b1 c", "a c", "a"}; !slices.Equal(updates, want) {
			t.Errorf("got the updates %q, want %q", updates, want)
		}
	})
}

func TestWatchEndsWithItsContext(t *testing.T) {
	simulated(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if updates := slices.Collect(start(t, "a").Watch(ctx)); len(updates) != 1 {
			t.Errorf("got %d updates, want 1", len(updates))
		}
	})
}

package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// bodies returns the sorted bodies of the broadcasts that n received on a topic.
func bodies(n *harness.Node, topic string) (s []string) {
	for _, m := range n.Casts() {
		if m.Topic == topic {
			s = append(s, string(m.Body))
		}
	}
	slices.Sort(s)
	return s
}

// When Reliable returns, the receipt lists the members that handled the message, including those without a
// mailbox.
func TestReliableBroadcast(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 4, harness.Options{NoMailbox: func(node string) bool { return node == "node4" }})
		receipt, err := nodes[0].Cast.Reliable(t.Context(), "config", []byte("v2"))
		if err != nil {
			t.Fatal(err)
		}
		if want := []string{"node2", "node3", "node4"}; !slices.Equal(receipt.Handled, want) {
			t.Errorf("handled by %v, want %v", receipt.Handled, want)
		}
		for _, n := range nodes[1:] { // no waiting is needed
			if got := bodies(n, "config"); !slices.Equal(got, []string{"v2"}) {
				t.Errorf("%s got %q, want v2", n.Name, got)
			}
		}
		for _, n := range nodes[1:] {
			if m := n.Casts()[0]; m.From != "node1" || !m.Reliable || m.ID != receipt.ID {
				t.Errorf("%s got %+v, want the reliable broadcast from node1", n.Name, m)
			}
		}
		if got := nodes[0].Casts(); len(got) != 0 {
			t.Errorf("the sender received its own broadcast: %+v", got)
		}
		// A node without a mailbox can still send.
		receipt, err = nodes[3].Cast.Reliable(t.Context(), "config", []byte("v3"))
		if want := []string{"node1", "node2", "node3"}; err != nil || !slices.Equal(receipt.Handled, want) {
			t.Errorf("handled by %v, want %v, error %v", receipt.Handled, want, err)
		}
	})
}

// The largest allowed message is delivered with default settings, even with encrypted gossip and a member without a
// mailbox. One more byte is rejected by the sender.
func TestReliableBroadcastLargest(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 3, harness.Options{
			Key:       bytes.Repeat([]byte{7}, 32),
			NoMailbox: func(node string) bool { return node == "node3" },
		})
		body := make([]byte, broadcast.DefaultMaxMessage+1)
		for i := range body {
			body[i] = byte(i * i >> 7)
		}
		_, err := nodes[0].Cast.Reliable(t.Context(), "blob", body)
		var limit *codec.LimitError
		if !errors.As(err, &limit) || limit.Limit != broadcast.DefaultMaxMessage || limit.Size != len(body) {
			t.Errorf("got %v for one byte over the limit, want a LimitError", err)
		}
		body = body[:broadcast.DefaultMaxMessage]
		receipt, err := nodes[0].Cast.Reliable(t.Context(), "blob", body)
		if err != nil || len(receipt.Handled) != 2 {
			t.Fatalf("got receipt %+v, %v; want two members handled", receipt, err)
		}
		for _, n := range nodes[1:] {
			testwait.For(t, fmt.Sprintf("%s gets it", n.Name), func() bool { return len(n.Casts()) == 1 })
			if !bytes.Equal(n.Casts()[0].Body, body) {
				t.Errorf("%s got a different body", n.Name)
			}
		}
	})
}

// If a node crashes while handling the message, the error names it well before the caller's deadline.
func TestReliableBroadcastReportsCrashedMember(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		reached := make(chan struct{})
		nodes := harness.Start(t, 3, harness.Options{Cast: func(node string) broadcast.Handler {
			return broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
				if node != "node3" {
					return nil
				}
				close(reached)
				<-ctx.Done()
				return ctx.Err()
			})
		}})
		type result struct {
			receipt broadcast.Receipt
			err     error
		}
		done := make(chan result, 1)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		go func() {
			receipt, err := nodes[0].Cast.Reliable(ctx, "t", []byte("to all"))
			done <- result{receipt, err}
		}()
		<-reached
		nodes[2].Kill()
		r := <-done
		var partial *broadcast.PartialError
		if !errors.As(r.err, &partial) || !slices.Equal(partial.Names(), []string{"node3"}) {
			t.Errorf("got error %v, want a PartialError for node3", r.err)
		}
		if !slices.Equal(r.receipt.Handled, []string{"node2"}) || r.receipt.Failed["node3"] == nil || ctx.Err() != nil {
			t.Errorf("got receipt %+v, want node2 handled and node3 failed before the deadline", r.receipt)
		}

		// A node that is listed as failed is no longer a recipient, but the receipt still names it.
		harness.WaitStatus(t, nodes[0], "node3", cluster.Failed)
		nodes[1].Leave()
		harness.WaitStatus(t, nodes[0], "node2", cluster.Left)
		receipt, err := nodes[0].Cast.Reliable(ctx, "t", nil, broadcast.AliveOnly)
		if !errors.Is(err, broadcast.ErrAlone) || !errors.Is(receipt.Unreached["node2"], cluster.ErrLeft) || !errors.Is(receipt.Complete(), cluster.ErrFailed) {
			t.Errorf("got receipt %+v, %v; want ErrAlone, with node2 left and node3 failed", receipt, err)
		}
		if expected := friend.Of(nodes[0].Cluster).Expected("", 0); len(expected) != 1 || expected["node3"] == nil {
			t.Errorf("Expected() = %v, want only the failed node3", expected)
		}
	})
}

// A best-effort broadcast reaches every other member once. A member that joins later receives only later messages.
func TestBestEffortBroadcast(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 3, harness.Options{})
		if err := nodes[0].Cast.BestEffort("news", []byte("first")); err != nil {
			t.Fatal(err)
		}
		for _, n := range nodes[1:] {
			testwait.For(t, fmt.Sprintf("%s receives the broadcast", n.Name), func() bool { return len(n.Casts()) > 0 })
		}
		nodes = append(nodes, nodes[0].Add("node4", harness.Options{}))
		harness.WaitConverged(t, nodes...)
		if err := nodes[1].Cast.BestEffort("news", []byte("second")); err != nil {
			t.Fatal(err)
		}
		for _, n := range []*harness.Node{nodes[0], nodes[2], nodes[3]} {
			testwait.For(t, fmt.Sprintf("%s receives the broadcast", n.Name), func() bool { return slices.Contains(bodies(n, "news"), "second") })
		}
		want := [][]string{{"second"}, {"first"}, {"first", "second"}, {"second"}}
		for i, n := range nodes {
			if got := bodies(n, "news"); !slices.Equal(got, want[i]) {
				t.Errorf("%s got %q, want %q", n.Name, got, want[i])
			}
			for _, m := range n.Casts() {
				if from := map[string]string{"first": "node1", "second": "node2"}[string(m.Body)]; m.From != from || m.Reliable {
					t.Errorf("%s got %+v, want a best-effort message from %s", n.Name, m, from)
				}
			}
		}
	})
}

// When two halves of a cluster merge, each side fetches the earlier broadcasts of the other, and they
// spread to every node exactly once.
func TestBestEffortAfterAPartition(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		name := rand.Text()[:8] // one cluster name for both halves
		same := func(c *cluster.Config) { c.Cluster = name }
		east := harness.Start(t, 3, harness.Options{Prefix: "east", Cluster: same})
		west := harness.Start(t, 3, harness.Options{Prefix: "west", Cluster: same})
		for _, side := range [][]*harness.Node{east, west} {
			if err := side[0].Cast.BestEffort("news", []byte(side[0].Name)); err != nil {
				t.Fatal(err)
			}
			for _, n := range side[1:] {
				testwait.For(t, fmt.Sprintf("%s receives the broadcast", n.Name), func() bool { return len(n.Casts()) == 1 })
			}
		}
		if _, err := east[2].Cluster.Join(t.Context(), west[2].Cluster.Addr()); err != nil {
			t.Fatal(err)
		}
		nodes := append(east, west...)
		harness.WaitConverged(t, nodes...)
		for _, n := range nodes {
			var want []string
			for _, from := range []string{"east1", "west1"} {
				if from != n.Name {
					want = append(want, from)
				}
			}
			testwait.For(t, fmt.Sprintf("%s receives %q", n.Name, want), func() bool { return len(n.Casts()) >= len(want) })
			if got := bodies(n, "news"); !slices.Equal(got, want) {
				t.Errorf("%s got %q, want %q", n.Name, got, want)
			}
		}
		if east[2].Cast.Stats().CaughtUp+west[2].Cast.Stats().CaughtUp == 0 {
			t.Error("no message was caught up by the two nodes that joined")
		}
	})
}

// Beyond the rate limit, BestEffort returns ErrGossipBusy. Every accepted message still arrives.
func TestBestEffortBudget(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 2, harness.Options{})
		body := bytes.Repeat([]byte("x"), 1000)
		accepted := 0
		var err error
		for accepted < 100_000 {
			if err = nodes[0].Cast.BestEffort("flood", body); err != nil {
				break
			}
			accepted++
		}
		if !errors.Is(err, cluster.ErrGossipBusy) {
			t.Fatalf("after %d messages: got %v, want ErrGossipBusy", accepted, err)
		}
		t.Logf("%d accepted, then: %v", accepted, err)
		testwait.For(t, fmt.Sprintf("all %d arrive", accepted), func() bool { return len(bodies(nodes[1], "flood")) == accepted })
		testwait.For(t, "there is budget again", func() bool {
			return nodes[0].Cast.BestEffort("flood", []byte("again")) == nil
		})
	})
}

// In an idle cluster of forty nodes with the LAN profile, every node receives every message: normally within a
// second, and at worst after the next push/pull.
func TestBestEffortFortyNodes(t *testing.T) {
	testwait.LongOnly(t)
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 40, harness.Options{Profile: cluster.LAN})
		const hints = 5
		start := time.Now()
		for i := range hints {
			if err := nodes[i*7].Cast.BestEffort("hint", fmt.Appendf(nil, "hint %d", i)); err != nil {
				t.Fatal(err)
			}
		}
		for i, n := range nodes {
			want := hints
			if i%7 == 0 && i/7 < hints {
				want--
			}
			testwait.For(t, fmt.Sprintf("%s receives all %d hints", n.Name, want), func() bool { return len(bodies(n, "hint")) >= want })
		}
		took := time.Since(start)
		var late uint64
		for i, n := range nodes {
			got := bodies(n, "hint")
			if len(slices.Compact(slices.Clone(got))) != len(got) {
				t.Errorf("%s got duplicates: %q", n.Name, got)
			}
			if i%7 == 0 && i/7 < hints && slices.Contains(got, fmt.Sprintf("hint %d", i/7)) {
				t.Errorf("%s got its own hint", n.Name)
			}
			late += n.Cast.Stats().CaughtUp
		}
		t.Logf("the last of %d nodes had all %d hints after %v; %d of %d deliveries came by push/pull",
			len(nodes), hints, took.Round(time.Millisecond), late, hints*(len(nodes)-1))
	})
}

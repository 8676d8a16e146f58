package outbox_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// A receiver restarts with a MaxMessage below its sender's. It still gets every message within its limit, no
// connection breaks, and other receivers still get larger messages.
func TestReceiverWithLowerMaxMessage(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var first *cluster.Node
	start := func(name string, most int) (*cluster.Node, *unicast.Messenger) {
		node, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Profile: cluster.Local, Logger: quiet})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { node.Close() })
		mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{MaxMessage: most, Logger: quiet})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { mail.Close() })
		return node, mail
	}
	// receive starts a node with an inbox. The returned function stops the node and returns the messages that it
	// handled.
	receive := func(name string, most int) (end func() []string) {
		node, mail := start(name, most)
		var handled []string
		in, err := outbox.OpenInbox("", mail, node, outbox.HandlerFunc(func(_ context.Context, _ *outbox.Tx, m outbox.Message) error {
			handled = append(handled, string(m.Body[:min(len(m.Body), 10)]))
			return nil
		}), outbox.InboxConfig{Logger: quiet})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { in.Close() })
		if _, err := node.Join(ctx, first.Addr()); err != nil {
			t.Fatal(err)
		}
		return func() []string {
			in.Close()
			mail.Close()
			if err := node.Leave(ctx); err != nil {
				t.Fatal(err)
			}
			return handled
		}
	}

	node1, mail1 := start("node1", 1<<20)
	first = node1
	out, err := outbox.Open(t.TempDir(), mail1, node1, outbox.Config{Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	put := func(node, text string, size int) outbox.ID {
		id, err := out.Put(ctx, node, "", []byte(fmt.Sprintf("%-10s", text)+strings.Repeat("x", size-10)), outbox.Options{})
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	flush := func() {
		if err := out.Flush(ctx); err != nil {
			t.Fatalf("Flush: %v; receivers = %+v; stats = %+v", err, out.Receivers(), out.Stats())
		}
	}

	end := receive("node2", 1<<20)
	put("node2", "large", 1<<20)
	flush()
	if got := end(); len(got) != 1 {
		t.Errorf("handled %q, want one message", got)
	}
	var want []string
	var bad outbox.ID
	for i := range 40 {
		want = append(want, fmt.Sprintf("%-10d", i))
		put("node2", want[i], 4<<10)
		if i == 20 {
			bad = put("node2", "too large", 80<<10)
		}
	}
	end = receive("node2", 64<<10)
	flush()
	if got := end(); !slices.Equal(got, want) {
		t.Errorf("handled %q, want %q", got, want)
	}
	if e, err := out.Show(bad); err != nil || e.Reason != outbox.Failed || e.MaybeHandled || !strings.Contains(e.Text, "exceeds the limit of node2") {
		t.Errorf("oversized message: got %v %q, %v, want Failed because of node2's limit", e.Reason, e.Text, err)
	}
	end = receive("node3", 1<<20)
	put("node3", "large", 1<<20)
	flush()
	if got := end(); len(got) != 1 {
		t.Errorf("handled %q, want one message", got)
	}
	if s := out.Stats(); s.Failed != 1 || s.Unanswered != 0 {
		t.Errorf("stats = %+v, want Failed 1 and Unanswered 0", s)
	}
}

package parley_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func errorOf[T any](_ T, err error) error { return err }

// callsWithTopic makes each call that takes a topic, and returns the errors.
func callsWithTopic(ctx context.Context, n *parley.Node, topic string) map[string]error {
	return map[string]error{
		"Send":       n.Mail.Send(ctx, "a", topic, nil),
		"Request":    errorOf(n.Mail.Request(ctx, "a", topic, nil)),
		"Push":       n.Mail.Push(ctx, "a", topic, nil),
		"Stream":     errorOf(n.Mail.Stream(ctx, "a", topic)),
		"Reliable":   errorOf(n.Broadcast.Reliable(ctx, topic, nil)),
		"To":         errorOf(n.Broadcast.To(ctx, "@all", topic, nil)),
		"BestEffort": n.Broadcast.BestEffort(topic, nil),
		"Publish":    errorOf(n.Topics.Publish(ctx, topic, nil)),
		"Subscribe":  errorOf(n.Topics.Subscribe(topic, func(context.Context, pubsub.Message) error { return nil })),
		"Put":        errorOf(n.Outbox.Put(ctx, "a", topic, nil, outbox.Options{})),
	}
}

func TestSentinelErrorsMatchAcrossPackages(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		ctx := t.Context()
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		must(t, a.Enter("all"))
		for call, err := range callsWithTopic(ctx, a, "$mine") {
			for _, want := range []error{unicast.ErrReservedTopic, broadcast.ErrReservedTopic, outbox.ErrReservedTopic} {
				if !errors.Is(err, want) {
					t.Errorf("%s with a reserved topic: got %v, want %v", call, err, want)
				}
			}
		}

		must(t, a.Close())
		closed := callsWithTopic(ctx, a, "mine")
		closed["Enter"] = a.Enter("more")
		closed["Exit"] = a.Exit(ctx, "all")
		closed["Join"] = a.Join(ctx)
		closed["Ping"] = errorOf(a.Mail.Ping(ctx, "a"))
		closed["OwnerOf"] = errorOf(a.Mail.OwnerOf("@all", "key"))
		for call, err := range closed {
			if !errors.Is(err, net.ErrClosed) {
				t.Errorf("%s after Close: got %v, want net.ErrClosed", call, err)
			}
		}
	})
}

func TestDialErrorsMatchTheRootSentinels(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a"})
		b := c.Start(parley.Config{Name: "b", Net: netconn.Config{Backlog: 1}})
		_, err := b.Listen("slow")
		must(t, err)
		conn, err := a.Dial(t.Context(), "b", "slow")
		must(t, err)
		defer conn.Close()
		if peer := conn.(*parley.Conn).RemoteAddr().(*parley.Addr); peer.Node != "b" {
			t.Errorf("got the peer %v, want b", peer)
		}

		for listener, want := range map[string]error{"none": parley.ErrNoListener, "slow": parley.ErrBusy} {
			_, err := a.Dial(t.Context(), "b", listener)
			if !errors.Is(err, want) || !errors.As(err, new(*parley.DialError)) {
				t.Errorf("dial of %s: got %v, want a DialError that matches %q", listener, err, want)
			}
		}

		c.Cut("b")
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, parley.ErrLost) {
			t.Errorf("read from a partitioned node: got %v, want ErrLost", err)
		}
	})
	for err, want := range map[error]error{netconn.ErrForbidden: parley.ErrForbidden, netconn.ErrClosing: unicast.ErrClosing} {
		if !errors.Is(err, want) {
			t.Errorf("%q does not match %q", err, want)
		}
	}
}

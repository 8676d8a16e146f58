package parley_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/codec/protobuf"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

type parcel struct{ Weight int }

// typedCalls sends v with each typed function, on a topic named after that function.
func typedCalls(ctx context.Context, n *parley.Node, v any) map[string]error {
	return map[string]error{
		"send":      parley.Send(ctx, n, "a", "send", v),
		"ask":       errorOf(parley.Ask[parcel](ctx, n, "a", "ask", v)),
		"push":      parley.Push(ctx, n, "a", "push", v),
		"broadcast": errorOf(parley.Broadcast(ctx, n, "broadcast", v)),
		"effort":    parley.BestEffort(n, "effort", v),
		"to":        errorOf(parley.BroadcastTo(ctx, n, "@all", "to", v)),
		"publish":   errorOf(parley.Publish(ctx, n, "publish", v, parley.Acked)),
		"put":       errorOf(parley.Put(ctx, n, "a", "put", v, parley.PutOptions{})),
	}
}

func TestTypedFunctionsEncodeAndDecode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		var arrived lineLog
		mux := parley.NewMux()
		parley.Receive(mux, "*", func(_ context.Context, m parley.Message, p parcel) error {
			arrived.add("%s %d", m.Topic, p.Weight)
			return nil
		})
		a := c.Start(parley.Config{Name: "a", Handler: mux})
		must(t, a.Enter("all"))
		must(t, errorOf(parley.Subscribe(a, "*", func(_ context.Context, m parley.Published, p parcel) error {
			arrived.add("%s %d", m.Topic, p.Weight)
			return nil
		})))
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir()})
		c.Converge()

		for call, err := range typedCalls(t.Context(), b, parcel{7}) {
			if err != nil {
				t.Errorf("%s: %v", call, err)
			}
		}
		for call, err := range typedCalls(t.Context(), b, func() {}) {
			if err == nil || !strings.Contains(err.Error(), "unsupported type") {
				t.Errorf("%s of a function: got %v, want an unsupported type error", call, err)
			}
		}
		wrong := typedCalls(t.Context(), b, "no parcel")
		for _, call := range []string{"send", "ask", "broadcast", "to", "publish"} {
			if err := wrong[call]; err == nil || !strings.Contains(err.Error(), parley.CodeBadRequest) {
				t.Errorf("%s of the wrong type: got %v, want CodeBadRequest", call, err)
			}
		}
		time.Sleep(time.Second)
		arrived.want(t, "send 7", "ask 7", "push 7", "broadcast 7", "effort 7", "to 7", "publish 7", "put 7")

		if _, err := parley.Put(t.Context(), a, "b", "put", parcel{}, parley.PutOptions{}); !errors.Is(err, parley.ErrNoOutbox) {
			t.Errorf("without a data directory: got %v, want ErrNoOutbox", err)
		}
	})
}

// exercise makes every typed call from b to a with one codec, and checks that each value arrives and returns.
func exercise[T any](t *testing.T, c codec.Codec, value T, describe func(T) string) {
	simulate(t, func(t *testing.T, cluster *parleytest.Cluster) {
		ctx, want := t.Context(), describe(value)
		var arrived lineLog
		mux := parley.NewMux()
		parley.Handle(mux, "echo", func(_ context.Context, _ parley.Message, v T) (T, error) { return v, nil })
		parley.Receive(mux, "*", func(_ context.Context, m parley.Message, v T) error {
			if encoded, _ := c.Marshal(value); string(m.Body) != string(encoded) {
				t.Errorf("%s: got the body %q, want %q", m.Topic, m.Body, encoded)
			}
			arrived.add("%s %s", m.Topic, describe(v))
			return nil
		})
		a := cluster.Start(parley.Config{Name: "a", Handler: mux, Codec: c})
		must(t, a.Enter("all"))
		must(t, errorOf(parley.Subscribe(a, "*", func(_ context.Context, m parley.Published, v T) error {
			arrived.add("%s %s", m.Topic, describe(v))
			return nil
		})))
		b := cluster.Start(parley.Config{Name: "b", DataDir: t.TempDir(), Codec: c})
		cluster.Converge()

		must(t, errors.Join(
			parley.Send(ctx, b, "a", "send", value),
			parley.Send(ctx, b, "a", "accepted", value, parley.Accepted),
			parley.Send(ctx, b, "@all", "group", value),
			parley.Send(ctx, a, "a", "self", value),
			parley.Push(ctx, b, "a", "push", value),
			parley.Push(ctx, b, "a", "push", value), // the second takes a cached route
			parley.BestEffort(b, "effort", value),
			errorOf(parley.Broadcast(ctx, b, "broadcast", value)),
			errorOf(parley.BroadcastTo(ctx, b, "@all", "to", value)),
			errorOf(parley.Publish(ctx, b, "publish", value, parley.Acked)),
			errorOf(parley.Put(ctx, b, "@all", "put", value, parley.PutOptions{})),
		))
		returned := func(call string, v T, err error) {
			must(t, err)
			arrived.add("%s %s", call, describe(v))
		}
		v, err := parley.Ask[T](ctx, b, "a", "echo", value)
		returned("ask", v, err)
		for reply, err := range parley.AskAll[T](ctx, b, "@all", "echo", value, parley.QueryOptions{}) {
			returned("query", reply.Value, err)
		}
		id, err := parley.Put(ctx, b, "a", "echo", value, parley.PutOptions{Result: true})
		must(t, err)
		v, err = parley.Result[T](ctx, b, id)
		returned("result", v, err)

		time.Sleep(time.Second)
		var lines []string
		for call := range strings.FieldsSeq("send accepted group self push push effort broadcast to publish put ask query result") {
			lines = append(lines, call+" "+want)
		}
		arrived.want(t, lines...)
	})
}

func TestCodecAppliesToEveryTypedCall(t *testing.T) {
	text := func(v *wrapperspb.StringValue) string { return v.Value } // panics if an empty message arrives as nil
	t.Run("protobuf", func(t *testing.T) { exercise(t, protobuf.Codec{}, wrapperspb.String("tea"), text) })
	t.Run("empty protobuf", func(t *testing.T) { exercise(t, protobuf.Codec{}, wrapperspb.String(""), text) })
	t.Run("msgpack", func(t *testing.T) {
		exercise(t, codec.Msgpack{}, parcel{7}, func(p parcel) string { return fmt.Sprint(p) })
	})
	t.Run("raw", func(t *testing.T) {
		exercise(t, codec.Raw{}, []byte("\xff"), func(b []byte) string { return string(b) })
	})
}

func TestBodyInAnotherEncodingIsABadRequest(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := parley.NewMux() // shared by nodes with different codecs
		parley.Receive(mux, "price", func(context.Context, parley.Message, *wrapperspb.Int32Value) error { return nil })
		codecs := []codec.Codec{codec.JSON{}, protobuf.Codec{}, codec.Msgpack{}}
		nodes := make(map[string]*parley.Node)
		for _, with := range codecs {
			nodes[with.Name()] = c.Start(parley.Config{Name: with.Name(), Handler: mux, Codec: with})
		}
		c.Converge()
		for from, node := range nodes {
			for to := range nodes {
				err := parley.Send(t.Context(), node, to, "price", wrapperspb.Int32(7))
				failure, _ := errors.AsType[*parley.Failure](err)
				isClear := failure != nil && failure.Code == parley.CodeBadRequest && strings.Contains(failure.Text, "encoded as "+to)
				if from == to && err != nil || from != to && !isClear {
					t.Errorf("from %s to %s: got %v", from, to, err)
				}
			}
		}
	})
}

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

// Ask reuses the buffers of large replies, so no result may share memory with a later reply.
func TestAskResultsSurviveLaterCalls(t *testing.T) {
	for _, encoding := range []codec.Codec{codec.Raw{}, codec.Msgpack{}, codec.JSON{}} {
		t.Run(encoding.Name(), func(t *testing.T) { checkResultsSurvive(t, encoding) })
	}
}

func checkResultsSurvive(t *testing.T, encoding codec.Codec) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := parley.NewMux()
		parley.Handle(mux, "echo", func(_ context.Context, _ parley.Message, b []byte) ([]byte, error) { return b, nil })
		a := c.Start(parley.Config{Name: "a", Handler: mux, Codec: encoding})
		must(t, a.Enter("all"))
		b := c.Start(parley.Config{Name: "b", Codec: encoding})
		c.Converge()

		var callers sync.WaitGroup
		for caller, from := range []*parley.Node{a, b, b, b} {
			callers.Go(func() {
				var sent, received [][]byte
				for i, size := range []int{20 << 10, 20 << 10, 0, 7, 64 << 10, 300 << 10, 64 << 10, 64 << 10, 20 << 10} {
					body := bytes.Repeat([]byte{byte(caller<<4 | i)}, size)
					reply, err := parley.Ask[[]byte](t.Context(), from, []string{"a", "@all"}[caller%2], "echo", body)
					if err != nil {
						t.Error(err)
					}
					sent, received = append(sent, body), append(received, reply)
				}
				for i := range sent {
					if !bytes.Equal(sent[i], received[i]) {
						t.Errorf("caller %d: reply %d differs from its request", caller, i)
					}
				}
			})
		}
		callers.Wait()
	})
}

func TestEmptyBodyDoesNotHideAnUnsupportedType(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := parley.NewMux()
		parley.Receive(mux, "plain", func(context.Context, parley.Message, struct{ Item string }) error { return nil })
		parley.Receive(mux, "nothing", func(context.Context, parley.Message, struct{}) error { return nil })
		node := c.Start(parley.Config{Name: "a", Handler: mux, Codec: protobuf.Codec{}})

		must(t, parley.Send(t.Context(), node, "a", "nothing", wrapperspb.String("")))
		err := parley.Send(t.Context(), node, "a", "plain", wrapperspb.String(""))
		if failure, ok := errors.AsType[*parley.Failure](err); !ok || failure.Code != parley.CodeBadRequest {
			t.Errorf("got %v, want a bad request", err)
		}
	})
}

// retainedJSON keeps the input of its method without copying it, as some programs do although they should not.
type retainedJSON []byte

func (r *retainedJSON) UnmarshalJSON(b []byte) error {
	*r = b
	return nil
}

func TestReplyThatAnUnmarshalMethodRetainsIsNotOverwritten(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		mux := parley.NewMux()
		parley.Handle(mux, "repeat", func(_ context.Context, _ parley.Message, letter string) (string, error) {
			return strings.Repeat(letter, 20<<10), nil
		})
		c.Start(parley.Config{Name: "a", Handler: mux})
		b := c.Start(parley.Config{Name: "b"})
		c.Converge()

		replies := make(map[string]retainedJSON)
		for letter := range strings.SplitSeq("abcdef", "") {
			reply, err := parley.Ask[retainedJSON](t.Context(), b, "a", "repeat", letter)
			must(t, err)
			replies[letter] = reply
		}
		for letter, reply := range replies {
			if bytes.Count(reply, []byte(letter)) != 20<<10 {
				t.Errorf("the reply for %q now starts with %s", letter, reply[:4])
			}
		}
	})
}

package otelparley_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

type caller func(ctx context.Context, n *parley.Node, to, topic string) error

func ask(ctx context.Context, n *parley.Node, to, topic string) error {
	return errOf(parley.Ask[any](ctx, n, to, topic, 1))
}

func send(ctx context.Context, n *parley.Node, to, topic string) error {
	return parley.Send(ctx, n, to, topic, 1)
}

func sendAccepted(ctx context.Context, n *parley.Node, to, topic string) error {
	return parley.Send(ctx, n, to, topic, 1, parley.Accepted)
}

func push(ctx context.Context, n *parley.Node, to, topic string) error {
	return parley.Push(ctx, n, to, topic, 1)
}

func askAll(ctx context.Context, n *parley.Node, to, topic string) (all error) {
	for _, err := range parley.AskAll[any](ctx, n, to, topic, 1, parley.QueryOptions{}) {
		all = errors.Join(all, err)
	}
	return all
}

func cast(ctx context.Context, n *parley.Node, to, topic string) error {
	if to == "" {
		return errOf(parley.Broadcast(ctx, n, topic, 1))
	}
	return errOf(parley.BroadcastTo(ctx, n, to, topic, 1))
}

func gossip(_ context.Context, n *parley.Node, _, topic string) error {
	return parley.BestEffort(n, topic, 1)
}

func publish(ctx context.Context, n *parley.Node, _, topic string) error {
	return errOf(parley.Publish(ctx, n, topic, 1))
}

func publishAcked(ctx context.Context, n *parley.Node, _, topic string) error {
	return errOf(parley.Publish(ctx, n, topic, 1, parley.Acked))
}

func put(ctx context.Context, n *parley.Node, to, topic string) error {
	return errOf(parley.Put(ctx, n, to, topic, 1, parley.PutOptions{}))
}

func stream(ctx context.Context, n *parley.Node, to, topic string) error {
	s, err := n.Mail.Stream(ctx, to, topic)
	if err != nil {
		return err
	}
	defer s.Close()
	return errOf(io.ReadAll(s.Reader(ctx)))
}

func TestEveryKindOfCall(t *testing.T) {
	for _, tt := range []struct {
		name, to, op, peer string
		call               caller
	}{
		{"Ask", "billing", "request", "billing", ask},
		{"Ask a group", "@workers", "request", "billing", ask},
		{"Send", "billing", "send", "billing", send},
		{"Send to a group", "@workers", "send", "billing", send},
		{"Send Accepted", "billing", "send", "billing", sendAccepted},
		{"Push", "billing", "push", "billing", push},
		{"Push to a group", "@workers", "push", "billing", push},
		{"AskAll", "billing", "request", "billing", askAll},
		{"Broadcast", "", "broadcast", "", cast},
		{"BroadcastTo", "@workers", "broadcast", "", cast},
		{"Publish", "", "publish", "", publish},
		{"Publish Acked", "", "publish", "", publishAcked},
		{"Put", "billing", "put", "billing", put},
		{"Put to a group", "@workers", "put", "", put},
		{"Stream", "billing", "stream", "billing", stream},
		{"Stream to a group", "@workers", "stream", "billing", stream},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				var inHandler trace.SpanContext
				shop := w.pair(func(ctx context.Context) error {
					inHandler = trace.SpanContextFromContext(ctx)
					return nil
				})
				must(t, tt.call(t.Context(), shop, tt.to, "orders.7"))
				w.expect(strings.TrimSpace("client "+tt.op+" orders.* OK "+tt.peer), "server "+tt.op+" orders.* OK shop")
				client, server := w.both()
				if !isChild(server, client) || !inHandler.Equal(server.SpanContext()) {
					t.Error("the trace does not lead from the client to the handler")
				}
				got := fmt.Sprintln(client.Name(), server.Name(), attr(client, "parley.topic"), attr(server, "rpc.method_original"), attr(client, "server.address"))
				if want := "orders.* orders.* orders.7 orders.7 " + tt.to + "\n"; got != want {
					t.Errorf("names and attributes are %q, want %q", got, want)
				}
			})
		})
	}
}

func TestOutcomes(t *testing.T) {
	returns := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	fails, busy := returns(errors.New("declined")), returns(parley.ErrBusy)
	panics := func(context.Context) error { panic("bug") }
	hangs := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for _, tt := range []struct {
		name, to, topic string
		call            caller
		handle          func(context.Context) error
		client, server  string
	}{
		{"error", "billing", "orders.7", send, fails, "send orders.* HANDLER_FAILED _OTHER billing", "send orders.* HANDLER_FAILED _OTHER"},
		{"error in a group", "@workers", "orders.7", ask, fails, "request orders.* HANDLER_FAILED _OTHER billing", "request orders.* HANDLER_FAILED _OTHER"},
		{"panic", "billing", "orders.7", ask, panics, "request orders.* HANDLER_FAILED panic billing", "request orders.* HANDLER_FAILED panic"},
		{"busy", "billing", "orders.7", ask, busy, "request orders.* NOT_DELIVERED busy billing", "request orders.* NOT_DELIVERED busy"},
		{"timeout", "billing", "orders.7", ask, hangs, "request orders.* UNKNOWN timeout billing", "request orders.* UNKNOWN timeout"},
		{"no result", "billing", "orders.7", ask, returns(unicast.ErrNoResult), "request orders.* UNKNOWN _OTHER billing", "request orders.* UNKNOWN _OTHER"},
		{"no route", "billing", "other", ask, nil, "request _OTHER NOT_DELIVERED no_listener billing", "request _OTHER NOT_DELIVERED no_listener"},
		{"unknown node", "nobody", "orders.7", ask, nil, "request orders.* NOT_DELIVERED no_receiver nobody", ""},
		{"empty group", "@nobody", "orders.7", ask, nil, "request orders.* NOT_DELIVERED no_receiver", ""},
		{"push error", "billing", "orders.7", push, fails, "push orders.* OK billing", "push orders.* HANDLER_FAILED _OTHER"},
		{"gossip", "", "orders.7", gossip, succeed, "gossip orders.* OK", "broadcast orders.* OK"},
		{"broadcast error", "", "orders.7", cast, fails, "broadcast orders.* INCOMPLETE _OTHER", "broadcast orders.* HANDLER_FAILED _OTHER"},
		{"broadcast busy", "", "orders.7", cast, busy, "broadcast orders.* INCOMPLETE busy", "broadcast orders.* NOT_DELIVERED busy"},
		{"queue group", "", "jobs.7", publish, succeed, "publish _OTHER OK", "publish jobs.* OK"},
		{"subscriber busy", "", "orders.7", publishAcked, busy, "publish orders.* INCOMPLETE _OTHER", "publish orders.* HANDLER_FAILED busy"},
		{"subscriber panic", "", "orders.7", publish, panics, "publish orders.* OK", "publish orders.* HANDLER_FAILED panic"},
		{"no subscribers", "", "other", publishAcked, nil, "publish _OTHER NOT_DELIVERED no_receiver", ""},
		{"job postponed", "billing", "orders.7", put, returns(parley.ErrNotNow), "put orders.* OK billing", "put orders.* NOT_DELIVERED not_now"},
		{"job error", "billing", "orders.7", put, returns(parley.ErrNever), "put orders.* OK billing", "put orders.* HANDLER_FAILED _OTHER"},
		{"job invalid", "billing", "$reserved", put, nil, "put _OTHER NOT_DELIVERED _OTHER billing", ""},
		{"stream busy", "billing", "orders.7", stream, busy, "stream orders.* HANDLER_FAILED _OTHER billing", "stream orders.* HANDLER_FAILED busy"},
		{"stream panic", "billing", "orders.7", stream, panics, "stream orders.* HANDLER_FAILED panic billing", "stream orders.* HANDLER_FAILED panic"},
		{"stream aborted", "billing", "orders.7", stream, hangs, "stream orders.* UNKNOWN canceled billing", "stream orders.* UNKNOWN canceled"},
		{"stream without a route", "billing", "other", stream, nil, "stream _OTHER NOT_DELIVERED no_listener billing", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				shop := w.pair(tt.handle)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				t.Log(tt.call(ctx, shop, tt.to, tt.topic))
				want := []string{"client " + tt.client}
				if tt.server != "" {
					want = append(want, "server "+tt.server+" shop")
				}
				w.expect(want...)
			})
		})
	}
}

func TestCallToFailedNode(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		shop := w.pair(succeed)
		w.Kill("billing")
		w.Converge()
		t.Log(ask(t.Context(), shop, "billing", "orders.7"))
		w.expect("client request orders.* NOT_DELIVERED node_down billing")
	})
}

func TestDurationCoversTheHandler(t *testing.T) {
	for name, call := range map[string]caller{"request": ask, "stream": stream} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				shop := w.pair(func(context.Context) error {
					time.Sleep(3 * time.Second)
					return nil
				})
				must(t, call(t.Context(), shop, "billing", "orders.7"))
				if client, _ := w.both(); client.EndTime().Sub(client.StartTime()) < 3*time.Second {
					t.Errorf("the client span lasted only %v", client.EndTime().Sub(client.StartTime()))
				}
				for _, kind := range []string{"client", "server"} {
					if sum := w.histograms()[kind].DataPoints[0].Sum; sum < 3 || sum > 3.5 {
						t.Errorf("the %s measured %v s, want about 3", kind, sum)
					}
				}
			})
		})
	}
}

func TestDedicatedHandlers(t *testing.T) {
	for op, call := range map[string]caller{"broadcast": cast, "put": put} {
		t.Run(op, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				billing := w.start(parley.Config{
					Name:             "billing",
					BroadcastHandler: broadcast.HandlerFunc(func(context.Context, broadcast.Message) error { return nil }),
					InboxHandler:     outbox.HandlerFunc(func(context.Context, *outbox.Tx, outbox.Message) error { return nil }),
				})
				must(t, billing.Enter("workers"))
				shop := w.start(parley.Config{Name: "shop", DataDir: t.TempDir()})
				must(t, call(t.Context(), shop, "@workers", "orders.7"))
				w.expect("client "+op+" orders.* OK", "server "+op+" * OK shop")
				if client, server := w.both(); !isChild(server, client) {
					t.Error("the server span is not a child of the client span")
				}
			})
		})
	}
}

func TestOneTraceThroughNestedCalls(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		shop := w.pair(succeed)
		mux := parley.NewMux()
		relay := w.start(parley.Config{Name: "relay", Handler: mux, DataDir: t.TempDir()})
		parley.Receive(mux, "order", func(ctx context.Context, _ parley.Message, _ int) error {
			return put(ctx, relay, "billing", "orders.7")
		})
		must(t, ask(t.Context(), shop, "relay", "order"))
		spans, links := w.ended(), 0
		for _, child := range spans {
			for _, parent := range spans {
				if isChild(child, parent) && child.SpanKind() != parent.SpanKind() {
					links++
				}
			}
		}
		if len(spans) != 4 || links != 3 {
			t.Errorf("got %d spans with %d links, want 4 with 3", len(spans), links)
		}
	})
}

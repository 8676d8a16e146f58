package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/fuzzing"
	"github.com/parley-mesh/parley/internal/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestPrintModes(t *testing.T) {
	for mode, want := range map[Print]string{
		PrintOff:      "",
		PrintLog:      "send default,push default,broadcast default",
		PrintTerminal: "send default,push default,broadcast default,outbox default",
		PrintOn:       "send default,push default,broadcast default,outbox default,send t,push t,broadcast t,outbox t",
	} {
		w := newWorld()
		w.mode = mode
		var handled []string
		for _, topic := range []string{defaultTopic, "t"} {
			for _, kind := range []string{kindSend, kindRequest, kindPush, kindBroadcast, kindOutbox} {
				err := w.deliver(t.Context(), api.Message{Kind: kind, Topic: topic, Body: []byte(topic)}).err
				if err == nil {
					handled = append(handled, kind+" "+topic)
				} else if !errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("mode %d, %s %s: %v", mode, kind, topic, err)
				}
				if predicted := w.check(kind, "", topic); (predicted == nil) != (err == nil) {
					t.Errorf("mode %d, %s %s: a query says %v, the delivery %v", mode, kind, topic, predicted, err)
				}
			}
		}
		if strings.Join(handled, ",") != want || !slices.Equal(handled, w.hasPrinted()) {
			t.Errorf("mode %d: handled %q, printed %q, want %s", mode, handled, w.hasPrinted(), want)
		}
	}
}

func TestNearTopics(t *testing.T) {
	patterns := []string{"orders.new", "alerts", "billing.*", "region.eu", "shard1"}
	for topic, want := range map[string]string{
		"oders.new": "orders.new", "Orders.New": "orders.new", "orders/new": "orders.new", "orders.nwe": "orders.new",
		"alert": "alerts", "biling.paid.late": "billing.paid.late", "billing": "billing.*",
		"orders.old": "", "region.us": "", "shard2": "", "weather": "", "": "",
	} {
		if got := strings.Join(nearTopics(topic, patterns), " "); got != want {
			t.Errorf("near %q is %q, want %q", topic, got, want)
		}
	}
}

// A watching listener sees an outbox message once, and the message still waits for its worker.
func TestWatchingIsNotHandling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.mode = PrintLog
		seen := 0
		w.attach(t.Context(), api.ListenOptions{Watch: true}, func(r api.Record) *api.Answer {
			if r.Message != nil {
				seen++
			}
			return &api.Answer{}
		})
		order := outbox.Message{ID: "n2/s/1", From: "n2", Topic: "t"}
		for range 3 {
			if err := w.HandleOutbox(t.Context(), nil, order); !errors.Is(err, outbox.ErrNotNow) || !errors.Is(err, unicast.ErrNoListener) {
				t.Errorf("without a worker: %v", err)
			}
			synctest.Wait()
		}
		w.attach(t.Context(), api.ListenOptions{Answer: true}, say("done"))
		err := w.HandleOutbox(t.Context(), nil, order)
		synctest.Wait()
		if err != nil || seen != 1 {
			t.Errorf("with a worker: %v, seen %d times", err, seen)
		}
	})
}

// NOT DELIVERED would be untrue of a message that a listener has received.
func TestReceivedCopyIsNoMissingListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.mode = PrintLog
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		w.attach(ctx, api.ListenOptions{}, func(r api.Record) *api.Answer {
			if r.Message != nil {
				leave()
			}
			return nil
		})
		if _, err := w.Handle(t.Context(), message(codec.KindSend, "t", "x")); !errors.Is(err, errListenerGone) {
			t.Errorf("got %v", err)
		}
	})
}

// startAgent starts an agent on loopback that prints nothing.
func startAgent(t *testing.T) *Agent {
	t.Helper()
	dir, err := os.MkdirTemp("", "pd") // short enough for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket, err := api.Listen(filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	a, err := Start(Config{Socket: socket, Print: PrintOff, Cluster: cluster.Config{
		Name: "agent", Cluster: filepath.Base(dir), Bind: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler),
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Stop(context.Background()) })
	if err := a.Bootstrap(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.SetReady()
	return a
}

// A service that embeds Parley is told of a missing listener before its message is accepted.
// It does not know listener queries, and gets pushes all the same.
func TestEmbeddingPeer(t *testing.T) {
	t.Parallel()
	a := startAgent(t)
	pushed := make(chan string, 1)
	service, err := parley.Start(parley.Config{
		Name: "service", Seeds: []string{a.Cluster.Addr()}, Cluster: a.cfg.Cluster,
		Handler: unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			pushed <- m.Topic
			return nil, nil
		}),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer service.Shutdown(t.Context())
	if err := errors.Join(service.Join(t.Context()), service.Cluster.WaitForNode(t.Context(), "agent", unicast.ServiceRep)); err != nil {
		t.Fatal(err)
	}
	a.Listen(t.Context(), api.ListenOptions{Topics: []string{"orders.*"}})
	err = service.Mail.Send(t.Context(), "agent", "oders.new", nil, unicast.Accepted)
	if !errors.Is(err, unicast.ErrNoListener) || !strings.Contains(err.Error(), "did you mean orders.new?") {
		t.Errorf("an accepted send with a typo: %v", err)
	}
	if err := a.Push(t.Context(), api.Target{Node: "service", Topic: "t", Wait: true}, nil); err != nil {
		t.Fatal(err)
	}
	if topic := testwait.Receive(t, "the push", pushed); topic != "t" {
		t.Errorf("the service got topic %q", topic)
	}
}

func FuzzQueryReply(f *testing.F) {
	fuzzing.Add(f, "oders", []byte("no\x00orders\x00\x1b[2J\x00a\x00b"))
	fuzzing.Add(f, "", []byte("yes"))
	f.Fuzz(func(t *testing.T, topic string, reply []byte) {
		e := parseQueryReply(topic, reply)
		if e == nil {
			return
		}
		if len(e.near) > maxNear || len(nearTopics(topic, e.near)) > len(e.near) || strings.ContainsAny(e.Error(), "\x1b\r\n") {
			t.Errorf("%q", e)
		}
	})
}

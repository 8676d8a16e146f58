package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// startAgent starts an agent on loopback that prints nothing.
func startAgent(t *testing.T) *Agent { return startAgentWith(t, Config{}) }

func startAgentWith(t *testing.T, cfg Config) *Agent {
	t.Helper()
	dir, err := os.MkdirTemp("", "pd") // short enough for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	cfg.Socket, cfg.Print = filepath.Join(dir, "s"), hub.PrintOff
	cfg.Cluster.Name, cfg.Cluster.Cluster = "agent", cmp.Or(cfg.Cluster.Cluster, filepath.Base(dir))
	cfg.Cluster.Bind, cfg.Cluster.Logger = "127.0.0.1:0", slog.New(slog.DiscardHandler)
	if cfg.Notice == nil {
		cfg.Notice = t.Logf
	}
	a, err := Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = a.Run(t.Context(), nil) })
	if err := a.AwaitJoin(t.Context()); err != nil {
		t.Fatal(err)
	}
	return a
}

// A service that embeds Parley learns of a missing listener before its message is accepted. It receives pushes
// although it does not support listener queries.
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
		t.Errorf("accepted send with a typo: got %v, want ErrNoListener with a suggestion", err)
	}
	if _, err := a.Deliver(t.Context(), api.Delivery{Kind: api.KindPush, Node: "service", Topic: "t", Wait: true}); err != nil {
		t.Fatal(err)
	}
	if topic := testwait.Receive(t, "the push", pushed); topic != "t" {
		t.Errorf("the service got topic %q, want t", topic)
	}
}

func TestWaitRetriesWhileTheNodeShutsDown(t *testing.T) {
	t.Parallel()
	a := startAgent(t)
	a.Listen(t.Context(), api.ListenOptions{Topics: []string{"t"}})
	steps := []error{unicast.ErrClosing, cluster.ErrNoService, cluster.ErrLeft}
	err := a.retryUntilListening(t.Context(), api.KindSend, api.SendOptions{Node: "agent", Topic: "t", Wait: true}, time.Now(), func(api.SendOptions) error {
		if len(steps) == 0 {
			return nil
		}
		rejection := &unicast.Error{Outcome: unicast.NotDelivered, Err: steps[0]}
		steps = steps[1:]
		return rejection
	})
	if err != nil {
		t.Error(err)
	}
}

// lingerer keeps a mailbox listed during its shutdown, as a running stored job does.
type lingerer struct{ draining, release chan struct{} }

func (lingerer) Topics() []string { return nil }
func (lingerer) Running() bool    { return true }

func (l lingerer) Drain(context.Context) int {
	close(l.draining)
	<-l.release
	return 0
}

func TestPingWaitsWhileTheNodeStops(t *testing.T) {
	t.Parallel()
	a := startAgent(t)
	service, err := parley.Start(parley.Config{Name: "service", Seeds: []string{a.Cluster.Addr()}, Cluster: a.cfg.Cluster, Handler: unicast.NewMux()})
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	if err := errors.Join(service.Join(t.Context()), a.Cluster.WaitForNode(t.Context(), "service", unicast.ServiceRep)); err != nil {
		t.Fatal(err)
	}
	l := lingerer{make(chan struct{}), make(chan struct{})}
	friend.Of(service.Mail).Linger(l)
	var stopping sync.WaitGroup
	defer stopping.Wait()
	defer close(l.release)
	stopping.Go(func() { _ = service.Shutdown(t.Context()) })
	<-l.draining

	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(200*time.Millisecond, cancel)
	if _, err := a.Ping(ctx, api.SendOptions{Node: "service", Wait: true}); ctx.Err() == nil {
		t.Errorf("Ping returned %v before it was cancelled, want it to wait", err)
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
		if len(e.Near) > hub.MaxNear || len(hub.NearTopics(topic, e.Near)) > len(e.Near) || strings.ContainsAny(e.Error(), "\x1b\r\n") {
			t.Errorf("got %q, want a bounded list of topics without control characters", e)
		}
	})
}

func FuzzTopicsReply(f *testing.F) {
	fuzzing.Add(f, []byte("orders.*\x00\x1b[2J\x00a*b\x00shout\x00"))
	f.Fuzz(func(t *testing.T, reply []byte) {
		if got := parseTopicsReply(reply); len(got) > maxNearbyTopics || strings.ContainsAny(strings.Join(got, ""), "\x00\x1b\r\n") {
			t.Errorf("got %q, want a bounded list of topics without control characters", got)
		}
	})
}

func FuzzQuery(f *testing.F) {
	fuzzing.Add(f, []byte("send a topic"))
	fuzzing.Add(f, []byte("send t\x00@role=web"))
	f.Fuzz(func(t *testing.T, body []byte) {
		kind, topic, group, ok := parseQuery(body)
		if again := queryBody(kind, topic, group); ok && !bytes.Equal(again, body) {
			t.Errorf("%q is re-encoded as %q", body, again)
		}
	})
}

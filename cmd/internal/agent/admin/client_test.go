package admin_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func serve(t *testing.T, a server.Backend) *admin.Client {
	s, err := socket.Listen(filepath.Join(sockettest.ShortDir(t), "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	srv := server.Serve(s, a, slog.New(slog.NewTextHandler(io.Discard, nil)))
	c := admin.New(s.Path)
	c.Grace = testwait.Limit
	t.Cleanup(func() {
		c.Close()
		if err := srv.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return c
}

func TestCallsCrossTheSocket(t *testing.T) {
	a := &apitest.Scripted{}
	c := serve(t, a)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	to := api.SendOptions{Node: "n 2&=?", Topic: "tö/pic", Wait: true, TTL: 90 * time.Second, Key: "k&=?", Force: true}
	for _, test := range []struct {
		name  string
		call  func() (any, error)
		want  any
		asked string
	}{
		{"ping", func() (any, error) { return c.Ping(ctx, to) }, api.Pong{Took: 123 * time.Microsecond, Via: "n3"}, fmt.Sprintf("ping %+v", to)},
		{"members", func() (any, error) { return c.Members(ctx) }, []api.Member{{Name: "n1", Tags: map[string]string{"k": "v"}}}, "members"},
		{"info", func() (any, error) { return c.Info(ctx) }, api.Info{Name: "n1", PID: 7}, "info"},
		{"join", func() (any, error) { return c.Join(ctx, []string{"a:1", "b"}) }, 2, `join ["a:1" "b"]`},
		{"forget", func() (any, error) { return c.Forget(ctx, []string{"a"}) }, []string{"a"}, `forget ["a"]`},
		{"leave", func() (any, error) { return nil, c.Leave(ctx) }, nil, "leave"},
		{"keys", func() (any, error) { return c.Keys(ctx, api.KeyChange{Do: api.KeysUse, ID: "1a2b3c4d"}) },
			api.KeyReport{ID: "1a2b3c4d", Nodes: []api.NodeKeys{{Node: "n1", Keys: []string{"1a2b3c4d"}}}}, "keys use 1a2b3c4d"},
		{"tags", func() (any, error) {
			return c.Tags(ctx, api.TagChange{Set: map[string]string{"x": "y"}, Delete: []string{"z"}})
		},
			map[string]string{"a": "b"}, "tags map[x:y] [z]"},
		{"lookup", func() (any, error) { return c.Lookup(ctx, "n 2", "x/rep") }, api.Provider{URL: "tcp://127.0.0.1:1", Instance: "7"}, "lookup n 2 x/rep"},
		{"outbox show", func() (any, error) { return c.OutboxShow(ctx, "n2/7") }, api.OutboxEntry{ID: "n2/7", Content: []byte{0, 255}}, "outbox show n2/7"},
		{"outbox remove", func() (any, error) { return c.OutboxRemove(ctx, "n2/7") }, api.OutboxEntry{ID: "n2/7", MaybeHandled: true}, "outbox remove n2/7"},
		{"outbox retry", func() (any, error) { return c.OutboxRetry(ctx, "n2/7") }, "n2/9", "outbox retry n2/7"},
	} {
		t.Run(test.name, func(t *testing.T) {
			a.Asked, a.Body, a.Time = "", nil, 0
			got, err := test.call()
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(got, test.want) {
				t.Errorf("got %#v, want %#v", got, test.want)
			}
			if a.Asked != test.asked {
				t.Errorf("the agent was asked %s, want %s", a.Asked, test.asked)
			}
			if test.name == "ping" && (a.Time > time.Hour || a.Time < time.Minute) {
				t.Errorf("the agent got a timeout of %v, want about an hour", a.Time)
			}
		})
	}
}

func TestFaultsCrossTheSocket(t *testing.T) {
	a := &apitest.Scripted{}
	c := serve(t, a)
	for _, code := range api.Codes() {
		want := api.NewFault(code, api.Unknown, "what, whom, and \"what next\"", errors.New("not for the wire"))
		a.Err = fmt.Errorf("wrapped: %w", want)
		err := send(t.Context(), c, "n", nil)
		var got *api.Fault
		if !errors.As(err, &got) {
			t.Fatalf("%s: got %T %v", code, err, err)
		}
		if got.Code != code || got.Exit != want.Exit || got.Message != want.Message || got.Outcome != api.Unknown {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	a.Err = errors.New("no fault")
	err := send(t.Context(), c, "n", nil)
	var got *api.Fault
	if !errors.As(err, &got) || got.Code != api.CodeInternal || got.Message != "no fault" {
		t.Errorf("plain error: got %v, want CodeInternal with the same text", err)
	}
}

func TestBodyOverTheLimit(t *testing.T) {
	a := &apitest.Scripted{}
	c := serve(t, a)
	if err := send(t.Context(), c, "n", make([]byte, api.MaxMessage)); err != nil || len(a.Body) != api.MaxMessage {
		t.Fatalf("a body of exactly the limit: %v, %d bytes arrived", err, len(a.Body))
	}
	a.Asked = ""
	err := send(t.Context(), c, "n", make([]byte, api.MaxMessage+1))
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeTooLarge || f.Outcome != api.NotDelivered || !strings.Contains(f.Message, "1048577 bytes") {
		t.Errorf("one byte over the limit: got %v, want CodeTooLarge", err)
	}
	if a.Asked != "" {
		t.Error("the oversized message reached the agent")
	}
}

// Only the agent knows the outcome of a message, so the client waits for the agent to report the timeout.
func TestTimeoutIsReportedByTheAgent(t *testing.T) {
	c := serve(t, &apitest.Scripted{Block: true})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	err := send(ctx, c, "n", nil)
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeTimeout || f.Message != "timed out at the agent" {
		t.Errorf("got %v, want the agent's timeout fault", err)
	}
}

func TestCancelInterruptsACall(t *testing.T) {
	a := &apitest.Scripted{Block: true}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	a.Blocked = cancel
	c := serve(t, a)
	err := send(ctx, c, "n", nil)
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeCanceled || f.Outcome != api.Unknown {
		t.Errorf("got %v, want CodeCanceled with an unknown outcome", err)
	}
}

// The kernel accepts connections for a suspended agent, which never responds.
func TestUnresponsiveAgentIsUnreachable(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := admin.New(path)
	defer c.Close()
	c.Grace = 0
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	err = send(ctx, c, "n", nil)
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeUnreachable || f.Outcome != api.NotDelivered { // the agent never requested the body
		t.Errorf("got %v, want CodeUnreachable, not delivered", err)
	}
}

func TestNoAgent(t *testing.T) {
	c := admin.New(filepath.Join(sockettest.ShortDir(t), "a.sock"))
	err := send(t.Context(), c, "n", nil)
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeUnreachable || f.Outcome != api.NotDelivered {
		t.Errorf("got %v, want CodeUnreachable, not delivered", err)
	}
}

func TestStreams(t *testing.T) {
	stopping := api.NewFault(api.CodeUnreachable, "", "stopping", nil)

	t.Run("the reader cancels", func(t *testing.T) {
		events := []api.Event{{Type: "joined", Member: &api.Member{Name: "n1"}}, {Type: "lagged", Lost: 3}}
		c := serve(t, &apitest.Scripted{EventList: events})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var got []api.Event
		for e, err := range c.Events(ctx) {
			if err != nil {
				t.Fatal(err)
			}
			if got = append(got, e); len(got) == 2 {
				cancel()
			}
		}
		if !reflect.DeepEqual(got, events) {
			t.Errorf("got %+v, want %+v", got, events)
		}
	})
	t.Run("the agent sends a final fault", func(t *testing.T) {
		events := []api.Event{{Type: "joined", Member: &api.Member{Name: strings.Repeat("n", 300_000)}}, {Type: "lagged", Lost: 3}}
		c := serve(t, &apitest.Scripted{EventList: events, Err: stopping})
		var got []api.Event
		var last error
		for e, err := range c.Events(t.Context()) {
			if err != nil {
				last = err
				continue
			}
			got = append(got, e)
		}
		if !reflect.DeepEqual(got, events) {
			t.Errorf("got %d events, want the 2 scripted events unchanged", len(got))
		}
		if last == nil || last.Error() != "stopping" {
			t.Errorf("got last error %v, want stopping", last)
		}
	})
	t.Run("the agent fails before the first line", func(t *testing.T) {
		c := serve(t, &apitest.Scripted{Err: stopping})
		n := 0
		for _, err := range c.Events(t.Context()) {
			n++
			var f *api.Fault
			if !errors.As(err, &f) || f.Message != "stopping" {
				t.Errorf("got %v, want stopping", err)
			}
		}
		if n != 1 {
			t.Errorf("got %d errors, want 1", n)
		}
	})
	t.Run("finite list", func(t *testing.T) {
		a := &apitest.Scripted{Entries: []api.OutboxEntry{{ID: "n2/1", State: api.StateWaiting}, {ID: "n2/2", State: "expired"}}}
		c := serve(t, a)
		var got []api.OutboxEntry
		for e, err := range c.OutboxList(t.Context(), "n2", true) {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, e)
		}
		if !reflect.DeepEqual(got, a.Entries) || a.Asked != "outbox list n2 true" {
			t.Errorf("asked %s, got %+v", a.Asked, got)
		}
		a.Err = stopping // returned after the entries
		n := 0
		for _, err := range c.OutboxList(t.Context(), "", false) {
			if n++; n == 3 && (err == nil || err.Error() != "stopping") {
				t.Errorf("got last error %v, want stopping", err)
			}
		}
		if n != 3 {
			t.Errorf("got %d records, want 3", n)
		}
	})
	t.Run("the agent closes the stream without a fault", func(t *testing.T) {
		c := serve(t, &apitest.Scripted{})
		progress, last := c.Drain(t.Context(), time.Second)
		if last != nil {
			t.Fatal(last)
		}
		for _, last = range progress {
		}
		if f, ok := errors.AsType[*api.Fault](last); !ok || f.Code != api.CodeUnreachable {
			t.Errorf("got %v, want CodeUnreachable", last)
		}
	})
}

func TestBadCalls(t *testing.T) {
	c := serve(t, &apitest.Scripted{})
	for _, path := range []string{"/v1/nothing", api.PathSend + "x"} {
		err := c.Call(t.Context(), "", "POST", path, nil, nil, nil)
		var f *api.Fault
		if !errors.As(err, &f) || f.Code != api.CodeUsage {
			t.Errorf("%s: got %v, want CodeUsage", path, err)
		}
	}
	for _, q := range []map[string][]string{{api.OptionWait.Name: {"maybe"}}, {api.ParamTimeout: {"soon"}}, {api.OptionReliable.Name: {"2"}}} {
		err := c.Call(t.Context(), "", "POST", api.PathBroadcast, q, nil, nil)
		var f *api.Fault
		if !errors.As(err, &f) || f.Code != api.CodeUsage {
			t.Errorf("%v: got %v, want CodeUsage", q, err)
		}
	}
	if err := c.Call(t.Context(), "", "POST", api.PathTags, nil, []byte(`{"sett":{}}`), nil); err == nil {
		t.Error("an unknown JSON key was accepted")
	}
}

// "parley leave && parley agent" must work even if an open stream delays the exit of the old agent.
func TestSocketIsFreeAfterWaitGone(t *testing.T) {
	t.Parallel()
	s, err := socket.Listen(socket.PathIn(sockettest.ShortDir(t), "a"))
	if err != nil {
		t.Fatal(err)
	}
	srv := server.Serve(s, &apitest.Scripted{}, slog.New(slog.DiscardHandler))
	c := admin.New(s.Path)
	defer c.Close()
	events := c.Events(t.Context())
	var closing sync.WaitGroup
	defer closing.Wait()
	closing.Go(func() { srv.Close() })
	if err := c.WaitGone(t.Context()); err != nil {
		t.Fatal(err)
	}
	next, err := socket.Listen(s.Path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	for range events {
	}
}

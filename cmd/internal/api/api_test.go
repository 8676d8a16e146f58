package api

import (
	"bytes"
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

	"github.com/parley-mesh/parley/internal/testwait"
)

func serve(t *testing.T, a Backend) *Client {
	s, err := Listen(filepath.Join(ShortDir(t), "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	srv := Serve(s, a, slog.New(slog.NewTextHandler(io.Discard, nil)))
	c := NewClient(s.Path)
	c.grace = testwait.Limit
	t.Cleanup(func() {
		c.Close()
		if err := srv.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return c
}

func TestCallsCrossTheSocket(t *testing.T) {
	a := &Scripted{}
	c := serve(t, a)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	to := Target{Node: "n 2&=?", Topic: "tö/pic", Wait: true, TTL: 90 * time.Second, Key: "k&=?", Force: true}
	body := []byte{0, 1, 2, 255, '\n'}
	for _, test := range []struct {
		name  string
		call  func() (any, error)
		want  any
		asked string
		body  []byte
	}{
		{"send", func() (any, error) { return nil, c.Send(ctx, to, body) }, nil, fmt.Sprintf("send %+v", to), body},
		{"send nothing", func() (any, error) { return nil, c.Send(ctx, to, nil) }, nil, fmt.Sprintf("send %+v", to), []byte{}},
		{"request", func() (any, error) { return c.Request(ctx, to, body) }, append([]byte("re:"), body...), fmt.Sprintf("request %+v", to), body},
		{"push", func() (any, error) { return nil, c.Push(ctx, to, body) }, nil, fmt.Sprintf("push %+v", to), body},
		{"ping", func() (any, error) { return c.Ping(ctx, to) }, Pong{Took: 123 * time.Microsecond, Via: "n3"}, fmt.Sprintf("ping %+v", to), nil},
		{"broadcast", func() (any, error) { return c.Broadcast(ctx, "t", true, body) },
			Receipt{Members: 2, Handled: []string{"a"}, Failed: map[string]Failure{"b": {Error: "why", Outcome: Unknown}}}, "broadcast t true", body},
		{"members", func() (any, error) { return c.Members(ctx) }, []Member{{Name: "n1", Tags: map[string]string{"k": "v"}}}, "members", nil},
		{"info", func() (any, error) { return c.Info(ctx) }, Info{Name: "n1", PID: 7}, "info", nil},
		{"join", func() (any, error) { return c.Join(ctx, []string{"a:1", "b"}) }, 2, `join ["a:1" "b"]`, nil},
		{"forget", func() (any, error) { return c.Forget(ctx, []string{"a"}) }, []string{"a"}, `forget ["a"]`, nil},
		{"leave", func() (any, error) { return nil, c.Leave(ctx) }, nil, "leave", nil},
		{"keys", func() (any, error) { return c.Keys(ctx, KeyChange{Do: KeysUse, ID: "1a2b3c4d"}) },
			KeyReport{ID: "1a2b3c4d", Nodes: []NodeKeys{{Node: "n1", Keys: []string{"1a2b3c4d"}}}}, "keys use 1a2b3c4d", nil},
		{"tags", func() (any, error) {
			return c.Tags(ctx, TagChange{Set: map[string]string{"x": "y"}, Delete: []string{"z"}})
		},
			map[string]string{"a": "b"}, "tags map[x:y] [z]", nil},
		{"lookup", func() (any, error) { return c.Lookup(ctx, "n 2", "x/rep") }, Provider{"tcp://127.0.0.1:1", "7"}, "lookup n 2 x/rep", nil},
		{"outbox put", func() (any, error) { return c.OutboxPut(ctx, to, body) },
			Stored{ID: "n2/7", Receiver: ReceiverUnknown, Similar: []string{"n3"}}, fmt.Sprintf("outbox put %+v", to), body},
		{"outbox show", func() (any, error) { return c.OutboxShow(ctx, "n2/7") }, OutboxEntry{ID: "n2/7", Content: []byte{0, 255}}, "outbox show n2/7", nil},
		{"outbox remove", func() (any, error) { return c.OutboxRemove(ctx, "n2/7") }, OutboxEntry{ID: "n2/7", MaybeHandled: true}, "outbox remove n2/7", nil},
		{"outbox retry", func() (any, error) { return c.OutboxRetry(ctx, "n2/7") }, "n2/9", "outbox retry n2/7", nil},
		{"answer", func() (any, error) { return nil, c.Answer(ctx, "s/1", 9, Answer{Reply: []byte("r")}) }, nil, `answer s/1 9 "r" ""`, nil},
		{"answer failed", func() (any, error) { return nil, c.Answer(ctx, "s1", 9, Answer{Err: "no"}) }, nil, `answer s1 9 "" "no"`, nil},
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
			if test.body != nil && !bytes.Equal(a.Body, test.body) {
				t.Errorf("the agent got %q, want %q", a.Body, test.body)
			}
			if strings.HasPrefix(test.name, "send") && (a.Time > time.Hour || a.Time < time.Minute) {
				t.Errorf("the agent was given %v of an hour", a.Time)
			}
		})
	}
}

// Every kind of fault means the same at both ends.
func TestFaultsCrossTheSocket(t *testing.T) {
	a := &Scripted{}
	c := serve(t, a)
	for _, code := range Codes() {
		want := NewFault(code, Unknown, "what, whom, and \"what next\"", errors.New("not for the wire"))
		a.Err = fmt.Errorf("wrapped: %w", want)
		err := c.Send(t.Context(), Target{Node: "n"}, nil)
		var got *Fault
		if !errors.As(err, &got) {
			t.Fatalf("%s: got %T %v", code, err, err)
		}
		if got.Code != code || got.Exit != want.Exit || got.Message != want.Message || got.Outcome != Unknown {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	a.Err = errors.New("no fault")
	err := c.Send(t.Context(), Target{Node: "n"}, nil)
	var got *Fault
	if !errors.As(err, &got) || got.Code != CodeInternal || got.Message != "no fault" {
		t.Errorf("an error that is no fault arrives as %v", err)
	}
}

func TestBodyOverTheLimit(t *testing.T) {
	a := &Scripted{}
	c := serve(t, a)
	if err := c.Send(t.Context(), Target{Node: "n"}, make([]byte, MaxMessage)); err != nil || len(a.Body) != MaxMessage {
		t.Fatalf("a body of exactly the limit: %v, %d bytes arrived", err, len(a.Body))
	}
	a.Asked = ""
	err := c.Send(t.Context(), Target{Node: "n"}, make([]byte, MaxMessage+1))
	var f *Fault
	if !errors.As(err, &f) || f.Code != CodeTooLarge || f.Outcome != NotDelivered || !strings.Contains(f.Message, "1048577 bytes") {
		t.Errorf("one byte more: %v", err)
	}
	if a.Asked != "" {
		t.Error("the agent was asked all the same")
	}
}

// The agent knows best what became of a message, so the client waits for its word.
func TestTimeoutIsTheAgentsWord(t *testing.T) {
	c := serve(t, &Scripted{Block: true})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	err := c.Send(ctx, Target{Node: "n"}, nil)
	var f *Fault
	if !errors.As(err, &f) || f.Code != CodeTimeout || f.Message != "timed out at the agent" {
		t.Errorf("got %v", err)
	}
}

func TestCancelEndsACall(t *testing.T) {
	a := &Scripted{Block: true}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	a.Blocked = cancel
	c := serve(t, a)
	err := c.Send(ctx, Target{Node: "n"}, nil)
	var f *Fault
	if !errors.As(err, &f) || f.Code != CodeCanceled || f.Outcome != Unknown {
		t.Errorf("got %v", err)
	}
}

// An agent that is stopped accepts (its kernel does) and says nothing.
func TestMuteAgent(t *testing.T) {
	path := filepath.Join(ShortDir(t), "a.sock")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := NewClient(path)
	defer c.Close()
	c.grace = 0
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	err = c.Send(ctx, Target{Node: "n"}, nil)
	var f *Fault
	if !errors.As(err, &f) || f.Code != CodeUnreachable || f.Outcome != NotDelivered { // it never asked for the body
		t.Errorf("got %v", err)
	}
}

func TestNoAgent(t *testing.T) {
	c := NewClient(filepath.Join(ShortDir(t), "a.sock"))
	err := c.Send(t.Context(), Target{Node: "n"}, nil)
	var f *Fault
	if !errors.As(err, &f) || f.Code != CodeUnreachable || f.Outcome != NotDelivered {
		t.Errorf("got %v", err)
	}
}

func TestStreams(t *testing.T) {
	stopping := NewFault(CodeUnreachable, "", "stopping", nil)

	t.Run("the reader ends it", func(t *testing.T) {
		events := []Event{{Type: "joined", Member: &Member{Name: "n1"}}, {Type: "lagged", Lost: 3}}
		c := serve(t, &Scripted{EventList: events})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var got []Event
		for e, err := range c.Events(ctx) {
			if err != nil {
				t.Fatal(err)
			}
			if got = append(got, e); len(got) == 2 {
				cancel()
			}
		}
		if !reflect.DeepEqual(got, events) {
			t.Errorf("got %+v", got)
		}
	})
	t.Run("the agent ends it with a fault", func(t *testing.T) {
		records := []Record{
			{Type: RecordAttached, Session: "s"},
			{Type: RecordMessage, Seq: 1, Message: &Message{From: "n2", Body: bytes.Repeat([]byte{0xff}, 300_000)}},
		}
		a := &Scripted{Records: records, Err: stopping}
		c := serve(t, a)
		var got []Record
		var last error
		for r, err := range c.Listen(t.Context(), ListenOptions{Topics: []string{"a", "b.*"}, Answer: true, Slots: 3, Limit: 5, Watch: true}) {
			if err != nil {
				last = err
				continue
			}
			got = append(got, r)
		}
		if !reflect.DeepEqual(got, records) {
			t.Errorf("got %d records", len(got))
		}
		if last == nil || last.Error() != "stopping" {
			t.Errorf("the last error is %v", last)
		}
		if want := "listen {Topics:[a b.*] Answer:true Slots:3 Limit:5 Watch:true Groups:[]}"; a.Asked != want {
			t.Errorf("asked %s, want %s", a.Asked, want)
		}
	})
	t.Run("the agent fails before the first line", func(t *testing.T) {
		c := serve(t, &Scripted{Err: stopping})
		n := 0
		for _, err := range c.Listen(t.Context(), ListenOptions{}) {
			n++
			var f *Fault
			if !errors.As(err, &f) || f.Message != "stopping" {
				t.Errorf("got %v", err)
			}
		}
		if n != 1 {
			t.Errorf("%d errors", n)
		}
	})
	t.Run("a list that ends", func(t *testing.T) {
		a := &Scripted{Entries: []OutboxEntry{{ID: "n2/1", State: StateWaiting}, {ID: "n2/2", State: "expired"}}}
		c := serve(t, a)
		var got []OutboxEntry
		for e, err := range c.OutboxList(t.Context(), "n2", true) {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, e)
		}
		if !reflect.DeepEqual(got, a.Entries) || a.Asked != "outbox list n2 true" {
			t.Errorf("asked %s, got %+v", a.Asked, got)
		}
		a.Err = stopping // after what there is
		n := 0
		for _, err := range c.OutboxList(t.Context(), "", false) {
			if n++; n == 3 && (err == nil || err.Error() != "stopping") {
				t.Errorf("the last error is %v", err)
			}
		}
		if n != 3 {
			t.Errorf("%d records", n)
		}
	})
	t.Run("the agent just ends", func(t *testing.T) {
		c := serve(t, &Scripted{})
		n := 0
		for _, err := range c.Listen(t.Context(), ListenOptions{}) {
			n++
			var f *Fault
			if !errors.As(err, &f) || f.Code != CodeUnreachable {
				t.Errorf("got %v", err)
			}
		}
		if n != 1 {
			t.Errorf("%d errors", n)
		}
	})
}

func TestBadCalls(t *testing.T) {
	c := serve(t, &Scripted{})
	for _, path := range []string{"/v1/nothing", PathSend + "x", PathListen + "/s/notanumber"} {
		err := c.call(t.Context(), "", "POST", path, nil, nil, nil)
		var f *Fault
		if !errors.As(err, &f) || f.Code != CodeUsage {
			t.Errorf("%s: %v", path, err)
		}
	}
	for _, q := range []map[string][]string{{ParamWait: {"maybe"}}, {ParamTimeout: {"soon"}}, {ParamReliable: {"2"}}} {
		err := c.call(t.Context(), "", "POST", PathBroadcast, q, nil, nil)
		var f *Fault
		if !errors.As(err, &f) || f.Code != CodeUsage {
			t.Errorf("%v: %v", q, err)
		}
	}
	if err := c.call(t.Context(), "", "POST", PathTags, nil, []byte(`{"sett":{}}`), nil); err == nil {
		t.Error("an unknown key in the JSON was taken")
	}
}

// "parley leave && parley agent" works while a stream delays the end of the old agent.
func TestSocketIsFreeAfterWaitGone(t *testing.T) {
	t.Parallel()
	s, err := Listen(PathIn(ShortDir(t), "a"))
	if err != nil {
		t.Fatal(err)
	}
	srv := Serve(s, &Scripted{}, slog.New(slog.DiscardHandler))
	c := NewClient(s.Path)
	defer c.Close()
	events := c.Events(t.Context())
	var closing sync.WaitGroup
	defer closing.Wait()
	closing.Go(func() { srv.Close() })
	if err := c.WaitGone(t.Context()); err != nil {
		t.Fatal(err)
	}
	next, err := Listen(s.Path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	for range events {
	}
}

package client_test

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func selfName(t *testing.T, c *client.Client) string {
	members := must(c.Members(t.Context()))
	return members[slices.IndexFunc(members, func(m client.Member) bool { return m.Self })].Name
}

func TestAgentDiscovery(t *testing.T) {
	m := harness.NewMachine(t)
	a, b := newNode(t, m, "a"), newNode(t, m, "b")
	t.Setenv("PARLEY_SOCKET_DIR", filepath.Dir(a.socket()))
	t.Setenv("PARLEY_SOCKET", "")
	t.Setenv("PARLEY_AGENT", "")

	err := a.clientWith(client.Config{Timeout: 50 * time.Millisecond}).Send(t.Context(), "a", "t", nil)
	wantError(t, err, client.ErrNotDelivered, client.ErrNoAgent, context.DeadlineExceeded)
	if text := err.Error(); strings.Contains(text, "--") || !strings.Contains(text, "Config.Socket") {
		t.Errorf("got %q, want advice that mentions Config.Socket and no command-line flag", text)
	}

	early := a.clientWith(client.Config{})
	a.start()
	if got := selfName(t, early); got != "a" {
		t.Errorf("got agent %s, want a", got)
	}
	b.start()
	_, err = a.clientWith(client.Config{}).Members(t.Context())
	if codeOf(err) != "agent_ambiguous" || !strings.Contains(err.Error(), "Config.Agent (or") {
		t.Errorf("with two agents: got %v, want agent_ambiguous with advice about Config.Agent", err)
	}

	for _, test := range []struct {
		socketVariable, agentVariable string
		cfg                           client.Config
	}{
		{"", "b", client.Config{}},
		{b.socket(), "", client.Config{}},
		{a.socket(), "a", client.Config{Agent: "b"}},
		{a.socket(), "a", client.Config{Socket: b.socket()}},
	} {
		t.Setenv("PARLEY_SOCKET", test.socketVariable)
		t.Setenv("PARLEY_AGENT", test.agentVariable)
		if got := selfName(t, a.clientWith(test.cfg)); got != "b" {
			t.Errorf("%+v: got agent %s, want b", test, got)
		}
	}
	for _, cfg := range []client.Config{{}, {Socket: "x", Agent: "y"}, {Socket: strings.Repeat("x", 200)}, {Agent: "a", Timeout: -1}} {
		if _, err := client.New(cfg); codeOf(err) != "usage" {
			t.Errorf("%+v with both variables set: got %v, want a usage error", cfg, err)
		}
	}

	// After a is killed, b is the only agent. The client must not fail over to b, which has a different name and
	// outbox.
	a.kill()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = early.Members(ctx)
	wantError(t, err, client.ErrNoAgent)
}

func TestInvalidCallsFailWithoutAnAgent(t *testing.T) {
	ctx, c := t.Context(), newNode(t, harness.NewMachine(t), "a").client()
	second := func(_ any, err error) error { return err }
	receive := func(context.Context, client.Message) error { return nil }
	for name, err := range map[string]error{
		"empty node":             c.Send(ctx, "", "t", nil),
		"invalid topic":          c.Send(ctx, "a", "\n", nil),
		"invalid header":         c.Send(ctx, "a", "t", nil, client.Header("a b", "c")),
		"option of another call": c.Send(ctx, "a", "t", nil, client.Acked()),
		"best-effort send":       c.Send(ctx, "a", "t", nil, client.BestEffort()),
		"push with a key":        c.Push(ctx, "a", "t", nil, client.Key("k")),
		"empty group":            second(c.BroadcastTo(ctx, "", "t", nil)),
		"best effort to a group": second(c.BroadcastTo(ctx, "@g", "t", nil, client.BestEffort())),
		"best effort, header":    second(c.Broadcast(ctx, "t", nil, client.BestEffort(), client.Header("a", "b"))),
	} {
		wantError(t, err, client.ErrNotDelivered)
		if codeOf(err) != "usage" || strings.Contains(err.Error(), "--") {
			t.Errorf("%s: got %v, want a usage error that mentions no command-line flag", name, err)
		}
	}
	for name, err := range map[string]error{
		"nil handler":           second(c.Listen(ctx, "t", nil)),
		"foreign wildcard":      second(c.Listen(ctx, "t.>", echo)),
		"no slots":              second(c.Listen(ctx, "t", echo, client.Slots(0))),
		"empty group":           second(c.Subscribe(ctx, "t", receive, client.InGroup(""))),
		"two groups":            second(c.Subscribe(ctx, "t", receive, client.InGroup("@a"), client.InGroup("@b"))),
		"slots without a group": second(c.Subscribe(ctx, "t", receive, client.Slots(2))),
		"subscriber's timeout":  second(c.Subscribe(ctx, "t", receive, client.HandlerTimeout(time.Hour))),
		"empty job ID":          second(c.JobResult(ctx, "")),
		"invalid key":           client.NewMap[int](c, "flags").Set(ctx, "\xff", 1),
	} {
		if codeOf(err) != "usage" {
			t.Errorf("%s: got %v, want a usage error", name, err)
		}
	}
}

func TestConcurrentRequestsGetTheirOwnReplies(t *testing.T) {
	_, c := startNode(t)
	must(c.Listen(t.Context(), "t", func(_ context.Context, m client.Message) ([]byte, error) {
		return []byte(m.Kind + " " + m.From + " " + m.Group + " " + m.Headers["n"] + " " + string(m.Body)), nil
	}, client.Slots(4), client.InGroup("@g")))
	var calls sync.WaitGroup
	for i := range 200 {
		calls.Go(func() {
			var node string
			n := strconv.Itoa(i)
			reply, err := c.Request(t.Context(), "@g", "t", []byte(n), client.Header("N", n), client.ReportNode(&node), client.Wait())
			if want := "request a @g " + n + " " + n; err != nil || string(reply) != want || node != "a" {
				t.Errorf("got %q from %q, %v; want %q", reply, node, err, want)
			}
		})
	}
	calls.Wait()
}

func TestContextCancelsCall(t *testing.T) {
	_, c := startNode(t)
	g := newGate()
	must(c.Listen(t.Context(), "t", g.handle))

	cause := errors.New("the user has left")
	ctx, cancel := context.WithCancelCause(t.Context())
	sent := inBackground(t, func() error { return c.Send(ctx, "a", "t", nil) })
	testwait.Receive(t, "the handler runs", g.entered)
	cancel(cause)
	wantError(t, sent(), client.ErrUnknownOutcome, context.Canceled, cause)
	testwait.Receive(t, "the handler is canceled", g.canceled)
	wantError(t, c.Send(ctx, "a", "t", nil), client.ErrNotDelivered, context.Canceled)

	short, stop := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer stop()
	if err := c.Send(short, "a", "t", nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want context.DeadlineExceeded", err)
	}
}

func TestCloseAbortsCallsAndStreams(t *testing.T) {
	n, c := startNode(t)
	g := newGate()
	must(n.client().Listen(t.Context(), "t", g.handle))
	sent := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil) })
	testwait.Receive(t, "the handler runs", g.entered)

	var last error
	for _, last = range c.Events(t.Context()) {
		check(c.Close())
	}
	wantError(t, last, client.ErrClosed)
	wantError(t, sent(), client.ErrUnknownOutcome, client.ErrClosed)
	wantError(t, c.Push(t.Context(), "a", "t", nil), client.ErrNotDelivered, client.ErrClosed)
	_, err := c.Listen(t.Context(), "t", echo)
	wantError(t, err, client.ErrClosed)
	check(c.Shutdown(t.Context()))
}

func TestBroadcastReceipts(t *testing.T) {
	a, c := startNode(t)
	b := newNode(t, a.machine, "b", "--join", a.Addr).start()
	newNode(t, a.machine, "c", "--join", a.Addr).start()
	a.WaitStatus("alive", "b", "c")
	g := newGate()
	close(g.opened)
	must(b.client().Listen(t.Context(), "t", g.handle))

	r, err := c.Broadcast(t.Context(), "t", nil)
	wantError(t, err, client.ErrIncomplete)
	if r.Receivers != 2 || !slices.Equal(r.Handled, []string{"b"}) || len(r.Failed) != 1 {
		t.Errorf("got receipt %+v, want 2 receivers, handled by b, and 1 failure", r)
	}
	wantError(t, r.Failed["c"], client.ErrNotDelivered, client.ErrNoListener)

	r, err = c.Broadcast(t.Context(), "t", nil, client.BestEffort())
	if err != nil || r.Receivers != 2 || r.Handled != nil {
		t.Errorf("best effort: got %+v, %v; want 2 receivers and no Handled list", r, err)
	}
}

func TestClosingListenerDoesNotCountAgainstAttemptLimit(t *testing.T) {
	_, c := startNode(t)
	ctx, started := t.Context(), make(chan struct{})
	old := must(c.Listen(ctx, "t", func(ctx context.Context, _ client.Message) ([]byte, error) {
		close(started)
		<-ctx.Done()
		return nil, ctx.Err()
	}, client.InGroup("@g")))
	id := must(c.Put(ctx, "@g", "t", nil, client.KeepResult(), client.Attempts(1)))
	<-started
	if err := old.Close(); err == nil {
		t.Error("Close does not report the interrupted handler")
	}
	must(c.Listen(ctx, "t", func(_ context.Context, m client.Message) ([]byte, error) {
		return []byte(m.JobID + " attempt " + strconv.Itoa(m.Attempt)), nil
	}, client.InGroup("@g")))
	if result, err := c.JobResult(ctx, id); err != nil || string(result) != id+" attempt 2" {
		t.Errorf("job %s: got result %q, %v; want the result of attempt 2", id, result, err)
	}
}

func TestJobs(t *testing.T) {
	_, c := startNode(t)
	ctx, g := t.Context(), newGate()
	verdicts := make(chan error, 1)
	must(c.Listen(ctx, "slow", g.handle))
	must(c.Listen(ctx, "t", func(_ context.Context, m client.Message) ([]byte, error) {
		select {
		case err := <-verdicts:
			return nil, err
		default:
			return []byte("attempt " + strconv.Itoa(m.Attempt)), nil
		}
	}, client.InGroup("@g")))
	put := func(first error) string {
		verdicts <- first
		return must(c.Put(ctx, "@g", "t", nil, client.KeepResult()))
	}
	wantResult := func(id, want string) {
		t.Helper()
		if result, err := c.JobResult(ctx, id); err != nil || string(result) != want {
			t.Errorf("got %q, %v; want %q", result, err, want)
		}
	}
	wantResult(put(errors.New("broken")), "attempt 2")
	wantResult(put(client.ErrNotNow), "attempt 1")

	id := put(client.NotNowFor(time.Hour))
	testwait.For(t, "the job is postponed", func() bool {
		job := must(c.Job(ctx, id))
		return job.State == client.JobDelayed && time.Until(job.At) > time.Minute
	})
	must(c.RetryJob(ctx, id))
	wantResult(id, "attempt 1")

	id = put(errors.Join(errors.New("no such customer"), client.ErrNever))
	if job := must(c.WaitJob(ctx, id)); job.State != client.JobFailed || job.Attempts != 1 || !strings.Contains(job.Why, "no such customer") {
		t.Errorf("after ErrNever: got %+v, want a job that failed on its first attempt with the handler's error", job)
	}
	_, err := c.JobResult(ctx, id)
	wantError(t, err, client.ErrJobFailed)

	id = must(c.Put(ctx, "a", "slow", nil, client.KeepResult()))
	testwait.Receive(t, "the job runs", g.entered)
	short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	_, err = c.WaitJob(short, id)
	wantError(t, err, context.DeadlineExceeded)
	must(c.CancelJob(ctx, id))
	testwait.Receive(t, "the handler is canceled", g.canceled)
	_, err = c.JobResult(ctx, id)
	wantError(t, err, client.ErrJobCanceled)

	_, err = c.Job(ctx, "a/1")
	wantError(t, err, client.ErrNotFound)
	longKey := client.Key(strings.Repeat("k", 200))
	if first, second := must(c.Put(ctx, "away", "t", nil, longKey)), must(c.Put(ctx, "away", "t", nil, longKey)); first != second {
		t.Errorf("two Puts with the same key created the jobs %s and %s, want one job", first, second)
	}
}

func TestMaps(t *testing.T) {
	_, c := startNode(t)
	ctx, flags := t.Context(), client.NewMap[int](c, "flags")
	check(flags.Set(ctx, "n.a", 1))
	check(flags.SetDefault(ctx, "n.a", 2))
	check(flags.Set(ctx, "n.b", 3))
	check(flags.Delete(ctx, "n.b"))
	check(client.NewMap[string](c, "flags").Set(ctx, "text", "x"))

	if value, ok, err := flags.Get(ctx, "n.a"); value != 1 || !ok || err != nil {
		t.Errorf("Get = %v, %v, %v; want 1, true, nil", value, ok, err)
	}
	if _, ok, err := flags.Get(ctx, "n.b"); ok || err != nil {
		t.Errorf("Get of a deleted key: got %v, %v; want false, nil", ok, err)
	}
	if values := must(flags.List(ctx, "n.")); len(values) != 1 || values["n.a"] != 1 {
		t.Errorf("List = %v, want map[n.a:1]", values)
	}
	if _, err := flags.List(ctx, ""); err == nil {
		t.Error("List decoded a string as an int, want an error")
	}
	for change, err := range flags.Watch(ctx, "text") {
		if err != nil || change.Key != "text" || change.Err == nil {
			t.Errorf("Watch of a string value: got %+v, %v; want a change with Err set", change, err)
		}
		break
	}
	if err := client.NewMap[string](c, "flags").Set(ctx, "large", strings.Repeat("x", 2<<20)); codeOf(err) != "too_large" {
		t.Errorf("Set of a large value: got %v, want too_large", err)
	}
	var last error
	for _, last = range client.NewMap[int](c, "other").Watch(ctx, "") {
	}
	wantError(t, last, client.ErrNotFound)
}

package client_test

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// startFleet starts the agent "a", and one agent with the tag role=web for each handler. The client is connected to
// "a".
func startFleet(t *testing.T, handlers ...client.Handler) (a *node, c *client.Client, web []*node) {
	a, c = startNode(t)
	for i, handler := range handlers {
		n := newNode(t, a.machine, "web"+string(rune('1'+i)), "--join", a.Addr, "--tag", "role=web").start()
		must(n.client().Listen(t.Context(), "t", handler))
		web = append(web, n)
	}
	awaitMembers(t, c, client.StatusAlive, 1+len(web))
	return a, c, web
}

func awaitMembers(t *testing.T, c *client.Client, status client.Status, count int) {
	t.Helper()
	testwait.For(t, "the members are "+string(status), func() bool {
		members := must(c.Members(t.Context()))
		return len(slices.DeleteFunc(members, func(m client.Member) bool { return m.Status != status })) == count
	})
}

// collect runs a query and returns the bodies and errors by node. It checks that exactly the nodes in want, a sorted
// and space-separated list, appear once each. If each is not nil, it is called after every reply.
func collect(t *testing.T, query iter.Seq2[client.Reply, error], want string, each func()) (bodies map[string]string, errs map[string]error) {
	t.Helper()
	bodies, errs = make(map[string]string), make(map[string]error)
	var nodes []string
	for reply, err := range query {
		nodes = append(nodes, reply.Node)
		bodies[reply.Node], errs[reply.Node] = string(reply.Body), err
		if each != nil {
			each()
		}
	}
	if slices.Sort(nodes); strings.Join(nodes, " ") != want {
		t.Fatalf("got the nodes %q, want %q; errors: %v", nodes, want, errs)
	}
	return bodies, errs
}

func TestRequestAll(t *testing.T) {
	fail := func(context.Context, client.Message) ([]byte, error) { return nil, errors.New("broken") }
	header := func(_ context.Context, m client.Message) ([]byte, error) { return []byte(m.Headers["h"]), nil }
	_, c, web := startFleet(t, echo, fail, header)
	ctx := t.Context()

	bodies, errs := collect(t, c.RequestAll(ctx, client.AllNodes, "t", []byte("x"), client.Header("h", "y")), "a web1 web2 web3", nil)
	if !maps.Equal(bodies, map[string]string{"a": "", "web1": "x", "web2": "", "web3": "y"}) || errs["web1"] != nil || errs["web3"] != nil {
		t.Errorf("got bodies %q and errors %v, want x from web1 and y from web3", bodies, errs)
	}
	wantError(t, errs["a"], client.ErrNotDelivered, client.ErrNoListener)
	wantError(t, errs["web2"], client.ErrHandlerFailed)

	rolling := c.RequestAll(ctx, "@role=web", "t", nil, client.Parallel(1), client.FailFast(), client.Key("k"))
	_, errs = collect(t, rolling, "web1 web2 web3", nil)
	wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrSkipped)

	web[2].stop()
	awaitMembers(t, c, client.StatusLeft, 1)
	_, errs = collect(t, rolling, "web1 web2 web3", nil)
	wantError(t, errs["web1"], client.ErrNotDelivered, client.ErrSkipped)
	wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrLeft)
	if text := errs["web3"].Error(); !strings.Contains(text, "client.Wait") {
		t.Errorf("got %q, want advice that mentions client.Wait", text)
	}

	_, errs = collect(t, c.RequestAll(ctx, "web1,web3", "t", nil, client.AliveOnly()), "web1", nil)
	check(errs["web1"])
	_, errs = collect(t, c.RequestAll(ctx, "web1,web9", "t", nil), "", nil)
	wantError(t, errs[""], client.ErrNotDelivered, client.ErrUnknownNode)

	_, errs = collect(t, c.RequestAll(ctx, "@role=db", "t", nil), "", nil)
	wantError(t, errs[""], client.ErrNotDelivered, client.ErrEmptyGroup)
}

func TestRequestAllTimesOutEachNode(t *testing.T) {
	outlive := func(ctx context.Context, _ client.Message) ([]byte, error) {
		select {
		case <-ctx.Done():
			t.Error("the query's timeout has canceled the handler")
		case <-time.After(1100 * time.Millisecond):
		}
		return nil, nil
	}
	_, c, _ := startFleet(t, outlive, echo)
	// The query is retried, because web2 may also time out on a busy machine.
	testwait.For(t, "the node after the stuck one replies in time", func() bool {
		query := c.RequestAll(t.Context(), "@role=web", "t", nil, client.Parallel(1), client.NodeTimeout(time.Second))
		errs := make(map[string]error)
		for reply, err := range query {
			errs[reply.Node] = err
		}
		return len(errs) == 2 && errors.Is(errs["web1"], context.DeadlineExceeded) && errs["web2"] == nil &&
			strings.Contains(errs["web1"].Error(), "client.NodeTimeout")
	})
}

func TestNoRequestStartsAtTheDeadlineOfAQuery(t *testing.T) {
	_, c, _ := startFleet(t, newGate().handle, echo)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	_, errs := collect(t, c.RequestAll(ctx, "@role=web", "t", nil, client.Parallel(1)), "web1 web2", nil)
	for node, err := range errs {
		if !errors.Is(err, context.DeadlineExceeded) || node == "web2" && !errors.Is(err, client.ErrSkipped) {
			t.Errorf("%s: got %v, want context.DeadlineExceeded, and also ErrSkipped for web2", node, err)
		}
	}
}

func TestInterruptedQueryReportsEveryNode(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		interrupt func(context.CancelFunc, *client.Client)
		cause     error
	}{
		"canceled": {func(cancel context.CancelFunc, _ *client.Client) { cancel() }, context.Canceled},
		"closed":   {func(_ context.CancelFunc, c *client.Client) { check(c.Close()) }, client.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			stuck := newGate()
			_, c, _ := startFleet(t, echo, stuck.handle, echo)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			interrupted := false
			_, errs := collect(t, c.RequestAll(ctx, "@role=web", "t", nil, client.Parallel(2)), "web1 web2 web3", func() {
				if !interrupted {
					testwait.Receive(t, "the second request runs", stuck.entered)
					test.interrupt(cancel, c)
					interrupted = true
				}
			})
			check(errs["web1"])
			wantError(t, errs["web2"], client.ErrUnknownOutcome, test.cause)
			wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrSkipped, test.cause)
		})
	}
}

func TestQueryReportsEveryNodeIfTheAgentExits(t *testing.T) {
	for name, exit := range map[string]func(*node){"killed": (*node).kill, "stopped": (*node).stop} {
		t.Run(name, func(t *testing.T) {
			stuck := newGate()
			a, c, _ := startFleet(t, echo, stuck.handle, echo)
			exitOnce := sync.OnceFunc(func() {
				testwait.Receive(t, "the second request runs", stuck.entered)
				exit(a)
				testwait.For(t, "the client has lost its session", func() bool {
					ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
					defer cancel()
					_, err := c.Members(ctx)
					return err != nil && strings.Contains(err.Error(), "no agent responds")
				})
			})
			_, errs := collect(t, c.RequestAll(t.Context(), "@role=web", "t", nil, client.Parallel(2)), "web1 web2 web3", exitOnce)
			check(errs["web1"])
			wantError(t, errs["web2"], client.ErrUnknownOutcome, client.ErrNoAgent)
			wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrSkipped)
		})
	}
}

func TestShutdownWaitsForTheSentRequestsOfAQuery(t *testing.T) {
	slow := newGate()
	_, c, _ := startFleet(t, echo, slow.handle, echo)
	shutDownOnce := sync.OnceFunc(func() {
		testwait.Receive(t, "the second request runs", slow.entered)
		shutDown := inBackground(t, func() error { return c.Shutdown(t.Context()) })
		testwait.For(t, "the client rejects calls", func() bool {
			_, err := c.Members(t.Context())
			return errors.Is(err, client.ErrClosed)
		})
		close(slow.opened)
		check(shutDown())
	})
	_, errs := collect(t, c.RequestAll(t.Context(), "@role=web", "t", nil, client.Parallel(2)), "web1 web2 web3", shutDownOnce)
	check(errs["web2"])
	wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrSkipped, client.ErrClosed)
}

// The bodies exceed the agent's window for queries, and the number of queries exceeds a session's streams.
func TestManyConcurrentQueries(t *testing.T) {
	_, c, _ := startFleet(t, echo, echo)
	var queries sync.WaitGroup
	for i := range 1000 {
		body := []byte("x")
		if i < 40 {
			body = make([]byte, 1<<20)
		}
		queries.Go(func() {
			for reply, err := range c.RequestAll(t.Context(), "@role=web", "t", body, client.Parallel(1)) {
				if err != nil || len(reply.Body) != len(body) {
					t.Errorf("%s: got %d bytes, %v; want %d bytes", reply.Node, len(reply.Body), err, len(body))
				}
			}
		})
	}
	queries.Wait()
}

// Frames of a fake agent that supports queries.
const (
	currentA  = `"version":9,"node":"a"`
	attachedB = `{"type":"attached","ref":%s,"seq":1,"parallel":1,"audience":{"nodes":["b"]}}`
	replyOfB  = `{"type":"reply","ref":%s,"node":"b","seq":2,"body":"ok"}`
)

func TestQueryThatHasNotStartedIsSentAgain(t *testing.T) {
	t.Parallel()
	const windowFull = `{"type":"fault","ref":%s,"window_full":true,"error":{"code":"busy","message":"full"}}`
	c := fakeAgent(t, fakeSession{currentA, []string{crash}}, fakeSession{currentA, []string{windowFull, attachedB, replyOfB}})
	if bodies, errs := collect(t, c.RequestAll(t.Context(), "b", "t", nil), "b", nil); bodies["b"] != "ok" {
		t.Errorf("got %q and %v, want ok", bodies, errs)
	}
}

func TestSilentQueryContinuesWhileTheAgentResponds(t *testing.T) {
	t.Parallel()
	const silence, welcome = "\n", `{"type":"welcome","ref":%s}`
	c := fakeAgent(t, fakeSession{currentA, []string{handled, attachedB, silence, welcome, replyOfB}})
	check(c.Send(t.Context(), "b", "t", nil)) // connects, which could exceed the query's timeout
	query := c.RequestAll(t.Context(), "b", "t", nil, client.NodeTimeout(time.Second))
	if bodies, errs := collect(t, query, "b", nil); bodies["b"] != "ok" {
		t.Errorf("got %q and %v, want ok", bodies, errs)
	}
}

func TestQueryIsRefusedByAnOldAgent(t *testing.T) {
	t.Parallel()
	c := fakeAgent(t, fakeSession{nodeA, []string{`{"type":"fault","ref":%s,"error":{"code":"usage","message":"unknown type"}}`, handled}})
	_, errs := collect(t, c.RequestAll(t.Context(), "b", "t", nil), "", nil)
	wantError(t, errs[""], client.ErrNotDelivered)
	if !strings.Contains(errs[""].Error(), "restart the agent") {
		t.Errorf("got %v, want advice to restart the agent", errs[""])
	}
	check(c.Send(t.Context(), "b", "t", nil))
}

func TestInvalidQueries(t *testing.T) {
	t.Parallel()
	c := must(client.New(client.Config{Socket: "/no/agent.sock"}))
	defer c.Close()
	ctx := t.Context()
	for want, query := range map[string]iter.Seq2[client.Reply, error]{
		"client.AllNodes":    c.RequestAll(ctx, "", "t", nil),
		"needs a group":      c.RequestAll(ctx, "role=web", "t", nil),
		"topic":              c.RequestAll(ctx, "@web", strings.Repeat("t", 1000), nil),
		"Parallel is 0":      c.RequestAll(ctx, "@web", "t", nil, client.Parallel(0)),
		"client.Parallel to": c.RequestAll(ctx, "@web", "t", nil, client.Parallel(1025)),
		"client.NodeTimeout": c.RequestAll(ctx, "@web", "t", nil, client.NodeTimeout(0)),
		"client.Owner":       c.RequestAll(ctx, "@web", "t", nil, client.Owner("k")),
		"client.ReportNode":  c.RequestAll(ctx, "@web", "t", nil, client.ReportNode(new(string))),
		"key is empty":       c.RequestAll(ctx, "@web", "t", nil, client.Key("")),
		"leave no room":      c.RequestAll(ctx, "@web", "t", nil, client.Header("h", strings.Repeat("x", 8170))),
		"client.Acked":       c.RequestAll(ctx, "@web", "t", nil, client.Acked()),
	} {
		_, errs := collect(t, query, "", nil)
		wantError(t, errs[""], client.ErrNotDelivered)
		if err := errs[""]; codeOf(err) != "usage" || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a usage error with %q", err, want)
		}
	}
	if err := c.Send(ctx, "a", "t", nil, client.FailFast()); codeOf(err) != "usage" {
		t.Errorf("Send with FailFast: got %v, want a usage error", err)
	}
}

//go:build integration

package released

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// newClient returns today's Go client of an agent, and closes it when the test ends.
func newClient(t *testing.T, m *harness.Machine, agent string) *client.Client {
	c, err := client.New(client.Config{
		Socket: filepath.Join(m.Dir, "parley", agent+".sock"), Timeout: testwait.Limit, Logger: slog.New(slog.DiscardHandler),
	})
	check(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// A program that was built with the Go client of a release works with today's agent.
func TestReleasedGoClient(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseSince(t, v05, func(t *testing.T, r release) {
		source, err := filepath.Abs(filepath.Join("testdata", r.commit, "client.go"))
		check(t, err)
		program := harness.BuildIn(t, r.source(t), source) // the working directory's module provides the imports
		m := harness.NewMachine(t)
		a := m.Agent("a", "--data-dir", "data", "--map", "flags")
		a.Parley("listen", "--topic", "fails", "--exec", "printf out; exit 3").Await("listening")
		m.Start(program).End(0)
	})
}

// Today's Go client works with the agent of a release, and resumes when that agent is upgraded.
func TestGoClientWithReleasedAgents(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseSince(t, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		m.Program = r.build(t)
		flags := []string{"--data-dir", "data", "--map", "flags"}
		old := m.Agent("a", flags...)
		c := newClient(t, m, "a")

		gaps := make(chan int, 10)
		onLagged := client.OnLagged(func(missed int) { gaps <- missed })
		_, err := c.Listen(t.Context(), "t", func(_ context.Context, m client.Message) ([]byte, error) {
			if string(m.Body) == "bad" {
				return nil, client.ErrNever
			}
			return append(m.Body, m.Headers["h"]...), nil
		}, client.InGroup("@g"), onLagged)
		check(t, err)
		_, err = c.Subscribe(t.Context(), "news.*", func(context.Context, client.Message) error { return nil }, onLagged)
		check(t, err)
		useGoClient(t, c)

		old.Interrupt()
		old.End(0)
		m.Program = ""
		m.Agent("a", flags...)
		testwait.Receive(t, "the first listener resumes", gaps)
		testwait.Receive(t, "the second listener resumes", gaps)
		useGoClient(t, c)
		check(t, c.Shutdown(t.Context()))
	})
}

func useGoClient(t *testing.T, c *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	expect := func(what string, ok bool, err error) {
		t.Helper()
		if !ok {
			t.Errorf("%s: unexpected result, with the error %v", what, err)
		}
	}
	reply, err := c.Request(ctx, "@g", "t", []byte("x"), client.Header("h", "y"), client.Wait())
	expect("request", string(reply) == "xy", err)
	for _, group := range []string{"@g", client.AllNodes} {
		var replies []string
		for reply, err := range c.RequestAll(ctx, group, "t", []byte("x")) {
			check(t, err)
			replies = append(replies, reply.Node+": "+string(reply.Body))
		}
		expect("query to "+group, strings.Join(replies, ",") == "a: x", nil)
	}
	for _, err := range c.RequestAll(ctx, "@nobody", "t", nil) {
		expect("query to nobody", errors.Is(err, client.ErrEmptyGroup) && !strings.Contains(err.Error(), "--"), err)
	}
	check(t, c.Push(ctx, "a", "t", nil))
	err = c.Send(ctx, "a", "t", []byte("bad"))
	expect("failing send", errors.Is(err, client.ErrHandlerFailed), err)
	err = c.Send(ctx, "nobody", "t", nil)
	expect("send to nobody", errors.Is(err, client.ErrNotDelivered) && errors.Is(err, client.ErrUnknownNode) && !strings.Contains(err.Error(), "--"), err)
	receipt, err := c.BroadcastTo(ctx, "@g", "t", nil)
	expect("broadcast", len(receipt.Handled) == 1, err)
	receipt, err = c.Publish(ctx, "news.x", nil, client.Acked())
	expect("publish", len(receipt.Handled) == 1, err)

	id, err := c.Put(ctx, "@g", "t", []byte("x"), client.KeepResult())
	check(t, err)
	result, err := c.JobResult(ctx, id)
	expect("result", string(result) == "x", err)
	id, err = c.Put(ctx, "@g", "t", []byte("bad"), client.KeepResult())
	check(t, err)
	job, err := c.WaitJob(ctx, id)
	expect("wait", job.State == client.JobFailed, err)
	_, err = c.RetryJob(ctx, id)
	check(t, err)
	id, err = c.Put(ctx, "away", "t", nil, client.KeepResult())
	check(t, err)
	job, err = c.CancelJob(ctx, id)
	expect("cancel", job.State == client.JobCanceled, err)

	members, err := c.Members(ctx)
	expect("members", len(members) == 1 && members[0].Self, err)
	for event, err := range c.Events(ctx) {
		expect("events", event.Type == client.EventResync, err)
		break
	}

	flags := client.NewMap[int](c, "flags")
	check(t, flags.Set(ctx, "k", 1))
	values, err := flags.List(ctx, "")
	expect("list", values["k"] == 1, err)
	for change, err := range flags.Watch(ctx, "") {
		expect("watch", change.Value == 1, err)
		break
	}
	check(t, flags.Delete(ctx, "k"))
	_, found, err := flags.Get(ctx, "k")
	expect("get", !found && err == nil, err)
}

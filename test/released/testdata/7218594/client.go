// This program uses every kind of call in the Go client of 7218594, and panics if a result is wrong.
// It needs the agent "a" with a data directory, the map "flags", and a command on the topic "fails" that prints "out"
// and exits with 3.
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/client"
)

func main() {
	ctx := context.Background()
	c, err := client.New(client.Config{Timeout: time.Minute})
	check(err)
	_, err = c.Listen(ctx, "t", func(_ context.Context, m client.Message) ([]byte, error) {
		if string(m.Body) == "bad" {
			return nil, client.ErrNever
		}
		return fmt.Appendf(nil, "%s from %s: %s%s", m.Kind, m.From, m.Body, m.Headers["h"]), nil
	}, client.InGroup("@g"), client.Slots(2), client.HandlerTimeout(time.Minute))
	check(err)

	useMessages(ctx, c)
	useErrors(ctx, c)
	useJobs(ctx, c)
	useMembers(ctx, c)
	useMap(ctx, c)
	check(c.Shutdown(ctx))
}

func useMessages(ctx context.Context, c *client.Client) {
	for _, to := range []string{"a", "@g"} {
		reply, err := c.Request(ctx, to, "t", []byte("x"), client.Header("h", "y"), client.Wait())
		expect(string(reply) == "request from a: xy", string(reply), err)
		check(c.Send(ctx, to, "t", nil))
		check(c.Push(ctx, to, "t", nil))
	}
	for _, to := range []string{"@g", client.AllNodes} {
		var replies string
		for reply, err := range c.RequestAll(ctx, to, "t", []byte("x")) {
			check(err)
			replies += reply.Node + ": " + string(reply.Body)
		}
		expect(replies == "a: request from a: x", replies)
	}
	receipt, err := c.BroadcastTo(ctx, "@g", "t", nil)
	expect(len(receipt.Handled) == 1, receipt, err)

	news := make(chan client.Message, 1)
	_, err = c.Subscribe(ctx, "news.*", func(_ context.Context, m client.Message) error {
		news <- m
		return nil
	})
	check(err)
	receipt, err = c.Publish(ctx, "news.x", []byte("x"), client.Acked())
	expect(len(receipt.Handled) == 1, receipt, err)
	m := <-news
	expect(m.Topic == "news.x" && string(m.Body) == "x", m)
}

func useErrors(ctx context.Context, c *client.Client) {
	err := c.Send(ctx, "a", "t", []byte("bad"))
	expect(errors.Is(err, client.ErrHandlerFailed), err)
	err = c.Send(ctx, "nobody", "t", nil)
	expect(errors.Is(err, client.ErrNotDelivered) && errors.Is(err, client.ErrUnknownNode), err)
	_, err = c.Request(ctx, "a", "fails", nil)
	failure, ok := errors.AsType[*client.Error](err)
	expect(ok && failure.ExitCode == 3 && string(failure.Output) == "out", err)
}

func useJobs(ctx context.Context, c *client.Client) {
	id, err := c.Put(ctx, "@g", "t", []byte("x"), client.KeepResult(), client.Delay(time.Hour))
	check(err)
	job, err := c.Job(ctx, id)
	expect(job.State == client.JobDelayed && !job.At.IsZero(), job, err)
	_, err = c.RetryJob(ctx, id)
	check(err)
	result, err := c.JobResult(ctx, id)
	expect(string(result) == "outbox from a: x", string(result), err)

	id, err = c.Put(ctx, "@g", "t", []byte("bad"), client.KeepResult())
	check(err)
	job, err = c.WaitJob(ctx, id)
	expect(job.State == client.JobFailed && job.Attempts == 1, job, err)

	id, err = c.Put(ctx, "away", "t", nil, client.KeepResult())
	check(err)
	job, err = c.CancelJob(ctx, id)
	expect(job.State == client.JobCanceled, job, err)
}

func useMembers(ctx context.Context, c *client.Client) {
	members, err := c.Members(ctx)
	expect(len(members) == 1 && members[0].Name == "a" && members[0].Self, members, err)
	for event, err := range c.Events(ctx) {
		expect(event.Type == client.EventResync, event, err)
		break
	}
}

func useMap(ctx context.Context, c *client.Client) {
	flags := client.NewMap[int](c, "flags")
	check(flags.Set(ctx, "k", 1))
	values, err := flags.List(ctx, "")
	expect(values["k"] == 1, values, err)
	for change, err := range flags.Watch(ctx, "") {
		expect(change.Value == 1, change, err)
		break
	}
	check(flags.Delete(ctx, "k"))
	_, found, err := flags.Get(ctx, "k")
	expect(!found && err == nil, found, err)
}

func check(err error) { expect(err == nil, err) }

func expect(ok bool, got ...any) {
	if !ok {
		panic(fmt.Sprintf("unexpected result: %+v", got))
	}
}

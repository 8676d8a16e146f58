package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func (n *node) awaitDisconnect() {
	testwait.For(n.t, "the client notices that the agent is gone", func() bool {
		return strings.Contains(n.log.String(), "waiting for the Parley agent")
	})
}

func TestRunningJobSurvivesARestart(t *testing.T) {
	for _, to := range []string{"a", "@g"} {
		t.Run(to, func(t *testing.T) {
			eachExit(t, func(t *testing.T, exit func(*node)) {
				n, c := startNode(t, "--grace", "1s")
				ctx, g := t.Context(), newGate()
				must(c.Listen(ctx, "t", g.handle, client.InGroup("@g")))
				id := must(c.Put(ctx, to, "t", []byte("first"), client.KeepResult()))
				var result []byte
				finished := inBackground(t, func() (err error) {
					result, err = c.JobResult(ctx, id)
					return err
				})
				testwait.Receive(t, "the job starts", g.entered)
				next := must(c.Put(ctx, to, "t", []byte("second"), client.KeepResult()))

				exit(n)
				n.start()
				testwait.For(t, "the job is delivered again", func() bool { return must(c.Job(ctx, id)).State == client.JobRunning })
				close(g.opened)
				check(finished())
				must(c.JobResult(ctx, next))
				if string(result) != "first" || len(g.entered) != 1 || len(g.canceled) != 0 {
					t.Errorf("got the result %q, %d further runs and %d cancellations; want only the run of the second job",
						result, len(g.entered), len(g.canceled))
				}
			})
		})
	}
}

func TestJobThatFinishesDuringAnOutageDoesNotRunAgain(t *testing.T) {
	t.Parallel()
	for want, verdict := range map[client.JobState]error{client.JobDone: nil, client.JobFailed: client.ErrNever} {
		t.Run(string(want), func(t *testing.T) {
			n, c := startNode(t)
			ctx, g, returned := t.Context(), newGate(), make(chan struct{}, 10)
			must(c.Listen(ctx, "t", func(ctx context.Context, m client.Message) ([]byte, error) {
				defer func() { returned <- struct{}{} }()
				reply, err := g.handle(ctx, m)
				return reply, errors.Join(err, verdict)
			}, client.InGroup("@g")))
			id := must(c.Put(ctx, "@g", "t", []byte("x"), client.KeepResult()))
			testwait.Receive(t, "the job starts", g.entered)
			n.kill()
			n.awaitDisconnect()
			close(g.opened)
			testwait.Receive(t, "the handler returns", returned)

			n.start()
			if job := must(c.WaitJob(ctx, id)); job.State != want || len(g.entered) != 0 {
				t.Errorf("got %+v after %d further runs, want the state %s after none", job, len(g.entered), want)
			}
			if result, _ := c.JobResult(ctx, id); verdict == nil && string(result) != "x" {
				t.Errorf("got the result %q, want x", result)
			}
		})
	}
}

func TestShutdownDuringAnOutageCancelsRunningJobs(t *testing.T) {
	n, c := startNode(t)
	g := newGate()
	must(c.Listen(t.Context(), "t", g.handle))
	must(c.Put(t.Context(), "a", "t", nil))
	testwait.Receive(t, "the job starts", g.entered)
	n.kill()
	n.awaitDisconnect()
	check(inBackground(t, func() error { return c.Shutdown(t.Context()) })())
	testwait.Receive(t, "the handler is canceled", g.canceled)
}

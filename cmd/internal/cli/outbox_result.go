package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

func outboxResultCommand() *command.Command {
	return &command.Command{
		Name: "result", Summary: "wait for a job and print its result", Args: "ID", MinArgs: 1, MaxArgs: 1,
		Description: `Prints the handler's reply to a job sent with "parley send --outbox --result". Any process
on the sending node, or on a node that shares its outbox, can read the result until
--keep-results expires. After the first read, the outbox may evict it earlier to make space.
The command keeps waiting across an agent restart. The exit code is:

   0  done, with a result
   6  done, without a result
   7  failed; the job is a dead letter
   4  canceled by "parley outbox rm" or a client
   5  not finished yet; the job continues
   1  the ID is unknown or has expired

In all but the last case, --json prints the job's state, with the result as body or body_base64.`,
		Examples: `
$ parley outbox result $(parley send --outbox --result @workers "a job")
$ parley outbox result --timeout 1m @workers/1885979862345671234
$ parley outbox result --no-wait --json node2/17 | jq -r .state`,
		Options: command.New[outboxResultOptions],
	}
}

// jobRound is the timeout of one job query. A longer wait makes several queries, so that it detects a frozen agent.
const jobRound = 15 * time.Second

type outboxResultOptions struct {
	outboxIDOptions
	noWait      bool
	timeoutFrom command.Source
}

func (o *outboxResultOptions) Flags(f *command.Flags) {
	f.Bool(&o.noWait, "no-wait", "report the current state without waiting").CommandLineOnly()
	f.Duration(&o.timeout, "timeout", "stop waiting after `TIME` (default: no limit)").Alias("T").CommandLineOnly().Source(&o.timeoutFrom)
	f.JSON(&o.json)
	o.AgentOptions.Flags(f)
	f.CompleteArgs(o.completeIDs)
}

func (o *outboxResultOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := checkMessageIDs(c.Args); err != nil {
		return err
	}
	run := func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		job, err := askForJob(ctx, a, c.Arg(0), false)
		if err == nil && !job.HasFinished() && !o.noWait {
			job, err = awaitJob(ctx, c, a, job.ID)
		}
		if err != nil {
			return err
		}
		return o.print(c, job)
	}
	if o.timeoutFrom.Given() {
		return command.Timed(ctx, o.timeout, run)
	}
	return command.Interruptible(ctx, run)
}

func askForJob(ctx context.Context, a *admin.Client, id string, wait bool) (api.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, jobRound)
	defer cancel()
	return a.Job(ctx, id, wait)
}

// awaitJob waits until a job finishes or ctx is done, and returns its state. It keeps waiting while the agent or the
// shared outbox is down.
func awaitJob(ctx context.Context, c *command.Invocation, a *admin.Client, id string) (job api.Job, err error) {
	wasAway := false
	err = agentconn.Reconnect(ctx, func(connected func()) (again bool, err error) {
		job, err = askForJob(ctx, a, id, true)
		if err != nil && faultOf(err).Code == api.CodeUnavailable {
			if !wasAway {
				c.Notice("the shared outbox is unavailable; waiting for it")
			}
			wasAway = true
			return true, err
		}
		isAway := err != nil && faultOf(err).Code == api.CodeUnreachable
		if isAway && !wasAway {
			c.Notice("the agent has stopped or does not respond; waiting for it")
		}
		wasAway = isAway
		if err != nil {
			return isAway, err
		}
		connected()
		return !job.HasFinished(), nil
	})
	return job, err
}

func (o *outboxResultOptions) print(c *command.Invocation, job api.Job) (err error) {
	if o.json {
		shown := struct {
			api.Job
			Body   *string `json:"body,omitempty"`
			Base64 *string `json:"body_base64,omitempty"`
		}{Job: job}
		if job.HasResult {
			shown.Body, shown.Base64 = api.BodyText(job.Result)
		}
		err = c.PrintJSON(shown)
	} else {
		err = c.PrintBody(job.Result)
	}
	if err != nil {
		return err
	}
	return job.CheckResult()
}

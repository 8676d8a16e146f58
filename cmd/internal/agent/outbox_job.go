package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/display"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox"
)

// Job returns the state of a stored message, after the action or the wait of call.
func (a *Agent) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	id, err := a.jobID(call.ID)
	if err != nil {
		return api.Job{}, err
	}
	job, err := a.parts.Outbox.Job(id)
	what := "reading"
	switch {
	case err != nil:
	case call.Action == api.JobCancel:
		what = "cancelling"
		job, err = a.cancelJob(ctx, job.ID)
	case call.Action == api.JobRetry:
		what = "retrying"
		job, err = a.retryJob(ctx, job.ID)
	case call.Wait && !(api.Job{State: string(job.State)}).HasEnded():
		what = "waiting for"
		job, err = a.awaitJob(ctx, job.ID)
	}
	if err != nil {
		return api.Job{}, a.jobFault(ctx, call.ID, what, err)
	}
	return a.describeJob(&job), nil
}

// jobID is outboxID for which a malformed ID is an unknown one. Programs take IDs from their users, and cannot check them.
func (a *Agent) jobID(text string) (outbox.ID, error) {
	if a.parts.Outbox == nil {
		return outbox.ID{}, a.noOutbox("")
	}
	id, err := outbox.ParseID(text)
	if err != nil {
		return id, api.NewFault(api.CodeNoMessage, "", fmt.Sprintf("there is no job %.100q; use an ID of the form RECEIVER/NUMBER, such as node2/17", text), err)
	}
	return id, nil
}

func (a *Agent) cancelJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	removed, err := a.parts.Outbox.Remove(ctx, id)
	if errors.Is(err, outbox.ErrNotFound) { // it has ended already
		return a.parts.Outbox.Job(id)
	}
	if err != nil {
		return outbox.Job{}, err
	}
	if job, err := a.parts.Outbox.Job(id); err == nil && job.State == outbox.JobCancelled {
		return job, nil
	}
	return outbox.Job{Entry: removed, State: outbox.JobCancelled}, nil // the outbox had no room to keep its end
}

func (a *Agent) retryJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	now, err := a.parts.Outbox.Retry(ctx, id)
	if err == nil {
		return a.parts.Outbox.Job(now)
	}
	if !errors.Is(err, outbox.ErrNotFound) {
		return outbox.Job{}, err
	}
	job, err := a.parts.Outbox.Job(id)
	if err != nil || !(api.Job{State: string(job.State)}).HasEnded() { // another caller's retry was first
		return job, err
	}
	reason := fmt.Sprintf("cannot retry the job %s: its state is %s, and its body has been deleted", display.Word(id.String()), job.State)
	return job, api.Explain(api.CodeRefused, "", reason, api.Advise("send it again"), nil)
}

// awaitJob waits for the end of a job. At the deadline of ctx it returns the present state.
func (a *Agent) awaitJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.ctx, cancel)()
	job, err := a.parts.Outbox.Wait(ctx, id)
	switch {
	case err == nil:
	case a.ctx.Err() != nil:
		err = outbox.ErrClosed
	case ctx.Err() == context.DeadlineExceeded:
		return a.parts.Outbox.Job(id)
	}
	return job, err
}

func (a *Agent) jobFault(ctx context.Context, id, what string, err error) *api.Fault {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	if errors.Is(err, outbox.ErrNotFound) {
		reason := fmt.Sprintf("the agent %s has no job %s", display.Word(a.Cluster.Name()), display.Word(id))
		return api.Explain(api.CodeNoMessage, "", reason, api.Advise("check the ID, and ask the agent that stored the job. A finished job expires after that agent's --keep-results period, or earlier if newer results exceed 256 MiB or the outbox was restored or damaged"), err)
	}
	return boxFault(ctx, what+" the job "+display.Word(id)+" failed", id, err)
}

func (a *Agent) describeJob(j *outbox.Job) api.Job {
	out := api.Job{
		ID: j.ID.String(), State: string(j.State), Why: j.Text, Topic: j.Topic, Attempts: j.Attempts, At: j.At, Ended: j.When,
		Member: j.Member, MaybeHandled: j.MaybeHandled, HasResult: j.Result != nil, Result: j.Result,
		HasOptions: j.ID.Seq >= protocol.FirstJobNumber, IsBehind: j.Behind != outbox.ID{},
	}
	switch {
	case j.State == outbox.JobFailed:
		out.Reason = j.Reason.String()
	case j.State == outbox.JobWaiting && out.Why == "":
		out.Why = a.absence(j.ID.Node)
	}
	return out
}

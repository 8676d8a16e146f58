package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/outbox"
)

func (d diskOutbox) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	id, err := parseJobID(call.ID)
	if err != nil {
		return api.Job{}, err
	}
	job, err := friend.Of(d.box).PeekJob(id)
	what := "reading"
	switch {
	case err != nil:
	case call.Action == api.JobCancel:
		what = "cancelling"
		job, err = d.cancelJob(ctx, job.ID)
	case call.Action == api.JobRetry:
		what = "retrying"
		job, err = d.retryJob(ctx, job.ID)
	case call.Wait && !(api.Job{State: string(job.State)}).HasFinished():
		what = "waiting for"
		job, err = d.awaitJob(ctx, job.ID)
	}
	if err != nil {
		return api.Job{}, d.jobFault(ctx, id, what, err)
	}
	if call.ReadsResult {
		friend.Of(d.box).NoteRead(&job)
	}
	return d.describeJob(&job), nil
}

// parseJobID is like parseMessageID, but reports a malformed ID as an unknown job, because client programs pass on
// IDs from their users and cannot validate them.
func parseJobID(text string) (outbox.ID, error) {
	id, err := outbox.ParseID(text)
	if err != nil {
		return id, api.NewFault(api.CodeNoMessage, "", fmt.Sprintf("there is no job %.100q; use an ID of the form RECEIVER/NUMBER, such as node2/17", text), err)
	}
	return id, nil
}

func (d diskOutbox) cancelJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	removed, err := d.box.Remove(ctx, id)
	if errors.Is(err, outbox.ErrNotFound) { // the job has already finished
		return friend.Of(d.box).PeekJob(id)
	}
	if err != nil {
		return outbox.Job{}, err
	}
	if job, err := friend.Of(d.box).PeekJob(id); err == nil && job.State == outbox.JobCancelled {
		return job, nil
	}
	return outbox.Job{Entry: removed, State: outbox.JobCancelled}, nil // the outbox had no space to record the result
}

func (d diskOutbox) retryJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	now, err := friend.Of(d.box).RetryWithUniqueID(ctx, id)
	if err == nil {
		return friend.Of(d.box).PeekJob(now)
	}
	if !errors.Is(err, outbox.ErrNotFound) {
		return outbox.Job{}, err
	}
	job, err := friend.Of(d.box).PeekJob(id)
	if err != nil || !(api.Job{State: string(job.State)}).HasFinished() { // another caller has already retried the job
		return job, err
	}
	reason := fmt.Sprintf("cannot retry the job %s: its state is %s, and its body has been deleted", display.Word(id.String()), job.State)
	return job, api.Explain(api.CodeRefused, "", reason, api.Advise("send it again"), nil)
}

// awaitJob waits for a job to finish. If ctx times out, it returns the job's current state.
func (d diskOutbox) awaitJob(ctx context.Context, id outbox.ID) (outbox.Job, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(d.agent.ctx, cancel)()
	job, err := friend.Of(d.box).AwaitJob(ctx, id)
	switch {
	case err == nil:
	case d.agent.ctx.Err() != nil:
		err = outbox.ErrClosed
	case ctx.Err() == context.DeadlineExceeded:
		return friend.Of(d.box).PeekJob(id)
	}
	return job, err
}

func (d diskOutbox) jobFault(ctx context.Context, id outbox.ID, what string, err error) *api.Fault {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	if errors.Is(err, outbox.ErrNotFound) {
		return d.agent.unknownJob(id)
	}
	return boxFault(ctx, what+" the job "+display.Word(id.String())+" failed", id.String(), err)
}

func (a *Agent) unknownJob(id outbox.ID) *api.Fault {
	reason := fmt.Sprintf("the agent %s has no job %s", display.Word(a.Cluster.Name()), display.Word(id.String()))
	check := "check the ID, and ask the agent that stored the job"
	if protocol.IsSharedJob(id.Seq) {
		check = "check the ID"
	}
	next := api.Advise("%s. A finished job expires after that agent's --keep-results period, or earlier if the outbox was restored or damaged, or is short of space and has no unread result for the job", check)
	return api.Explain(api.CodeNoMessage, "", reason, next, outbox.ErrNotFound)
}

func (d diskOutbox) describeJob(j *outbox.Job) api.Job {
	out := api.Job{
		ID: j.ID.String(), State: string(j.State), Why: j.Text, PlainWhy: plainWhy(j.Text), Topic: j.Topic, Attempts: j.Attempts, At: j.At, Ended: j.When,
		Member: j.Member, MaybeHandled: j.MaybeHandled, HasResult: j.Result != nil, Result: j.Result,
		HasOptions: protocol.HasJobOptions(j.ID.Seq), IsBehind: j.Behind != outbox.ID{},
	}
	switch {
	case j.State == outbox.JobFailed:
		out.Reason = j.Reason.String()
	case j.State == outbox.JobWaiting && out.Why == "":
		out.Why = d.agent.unavailableReason(j.ID.Node)
	}
	return out
}

package server

import (
	"cmp"
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

// deliverFor is deliver for a caller that may send d. It closes two side ways out of a caller's scopes: an idempotency
// key could block or stand in for a message on another topic, and suggestions name other topics, groups and nodes.
func (b *base) deliverFor(ctx context.Context, caller rights.Rights, d api.Delivery) (api.Result, error) {
	if !caller.IsScoped() {
		return b.deliver(ctx, d)
	}
	if d.Key != "" { // not by token, since a retry may come with a new one
		d.Put.PlainKey = d.Key
		d.Key = protocol.BindKey(d.Kind, d.Topic, d.Key)
	}
	r, err := b.deliver(ctx, d)
	r.Published.Similar, r.Stored.Similar = "", nil
	r.Stored.Warning = cmp.Or(r.Stored.PlainWarning, r.Stored.Warning)
	for _, failures := range []map[string]api.Failure{r.Receipt.Failed, r.Receipt.Unreached, r.Published.Failed} {
		for node, failure := range failures {
			failure.Error = cmp.Or(failure.PlainError, failure.Error)
			failures[node] = failure
		}
	}
	return r, err
}

// errJobHidden is what a caller with scopes learns of a job that it may not see, and of one that does not exist.
var errJobHidden = api.Explain(api.CodeNoMessage, "", "no such job is visible to this token or ticket", api.Advise(
	`it needs the scope "outbox" for the job's topic, and can see only jobs that were stored with a start time, %s or %s`, api.OptionAttempts, api.OptionResult), nil)

// jobFor makes a call on a job within the caller's rights. Scopes do not reach a message without api.JobOptions:
// its number is easy to guess, and a token that was issued only to store such messages must not cancel those of others.
func (b *base) jobFor(ctx context.Context, caller rights.Rights, call api.JobCall) (api.Job, error) {
	if !caller.IsScoped() {
		return b.agent.Job(ctx, call)
	}
	job, err := b.agent.Job(ctx, api.JobCall{ID: call.ID})
	if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeNoMessage {
		return api.Job{}, errJobHidden
	}
	if err != nil {
		return api.Job{}, err
	}
	if !job.HasOptions || caller.Check(api.KindOutbox, job.Topic) != nil {
		return api.Job{}, errJobHidden
	}
	if call.Wait || call.Action != "" {
		job, err = b.agent.Job(ctx, call)
	}
	switch {
	case job.IsBehind: // that message may have another topic
		job.Why = "behind an earlier message"
	case job.Attempts == 0 && job.Reason != api.StateFailed: // the text is not its handler's
		job.Why = cmp.Or(job.PlainWhy, job.Why)
	}
	return job, err
}

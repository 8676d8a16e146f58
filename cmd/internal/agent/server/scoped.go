package server

import (
	"cmp"
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

// deliverFor delivers d, which the caller is authorized to send. For a caller with scopes, it binds the idempotency key
// to the kind and topic, because the key could otherwise block or impersonate a message on another topic. It also
// removes suggestions from the result, because they reveal other topics, groups and nodes.
func (b *base) deliverFor(ctx context.Context, caller rights.Rights, d api.Delivery) (api.Result, error) {
	if !caller.IsScoped() {
		return b.deliver(ctx, d)
	}
	if d.Key != "" { // do not bind the key to the token, because a retry may use a new token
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

// errJobHidden is returned to a caller with scopes both for a job that it may not see and for one that does not
// exist.
var errJobHidden = api.Explain(api.CodeNoMessage, "", "no such job is visible to this token or ticket", api.Advise(
	`it needs the scope "outbox" for the job's topic, and can see only jobs that were stored with a start time, %s or %s`, api.OptionAttempts, api.OptionResult), nil)

// jobFor performs a call on a job, subject to the caller's rights. A caller with scopes cannot access a message that
// was stored without api.JobOptions. The IDs of such messages are easy to guess, so the caller could otherwise cancel
// other callers' messages.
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
	if call.Wait || call.Action != "" || call.ReadsResult {
		job, err = b.agent.Job(ctx, call)
	}
	switch {
	case job.IsBehind: // hide the earlier message, which may be on another topic
		job.Why = "behind an earlier message"
	// No handler has run, so Why comes from the agent. Use PlainWhy, which omits the agent's suggestion of similar
	// names.
	case job.Attempts == 0 && job.Reason != api.StateFailed:
		job.Why = cmp.Or(job.PlainWhy, job.Why)
	}
	return job, err
}

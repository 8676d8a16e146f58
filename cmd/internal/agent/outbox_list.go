package agent

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
)

// OutboxCounts counts the messages of each receiver.
func (a *Agent) OutboxCounts(ctx context.Context) ([]api.OutboxCount, error) {
	if a.parts.Outbox == nil {
		return nil, a.noOutbox("")
	}
	counts, err := a.parts.Outbox.Counts()
	if err != nil {
		return nil, boxFault(ctx, "cannot count the outbox", "", err)
	}
	why := make(map[string]string)
	for _, r := range a.parts.Outbox.Receivers() {
		why[r.Node] = cmp.Or(a.absence(r.Node), r.Problem)
	}
	all := make([]api.OutboxCount, len(counts))
	for i, c := range counts {
		all[i] = api.OutboxCount{Node: c.Node, Waiting: c.Waiting, Running: c.Running, Delayed: c.Delayed, Dead: c.Dead, Why: why[c.Node]}
	}
	return all, nil
}

// OutboxList yields the messages for node, or for all nodes; with dead, only those set aside.
func (a *Agent) OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[api.OutboxEntry, error] {
	return func(yield func(api.OutboxEntry, error) bool) {
		if a.parts.Outbox == nil {
			yield(api.OutboxEntry{}, a.noOutbox(""))
			return
		}
		entries := a.allMessages
		if dead {
			entries = a.parts.Outbox.DeadLetters
		}
		absent := make(map[string]string)
		for e, err := range entries(node) {
			if err != nil {
				yield(api.OutboxEntry{}, boxFault(ctx, "cannot list the outbox", "", err))
				return
			}
			if ctx.Err() != nil || !yield(a.entry(&e, absent), nil) {
				return
			}
		}
	}
}

// allMessages reads the outbox page by page, so a slow reader holds no transaction.
func (a *Agent) allMessages(node string) iter.Seq2[outbox.Entry, error] {
	const page = 256
	return func(yield func(outbox.Entry, error) bool) {
		var after outbox.ID
		for {
			entries, err := a.parts.Outbox.List(node, after, page)
			if err != nil {
				yield(outbox.Entry{}, err)
				return
			}
			for _, e := range entries {
				if !yield(e, nil) {
					return
				}
			}
			if len(entries) < page {
				return
			}
			after = entries[page-1].ID
		}
	}
}

// entry describes e. absent caches the results of absence.
func (a *Agent) entry(e *outbox.Entry, absent map[string]string) api.OutboxEntry {
	out := api.OutboxEntry{
		ID: e.ID.String(), Node: e.ID.Node, Member: e.Member, State: api.StateWaiting, Topic: e.Topic, Key: e.Key, Size: e.Size,
		Put: e.Put, TTL: e.TTL.Milliseconds(), Attempts: e.Attempts, MaybeHandled: e.MaybeHandled, Why: e.Text, Cancelled: e.Cancelled,
		At: e.At, MaxAttempts: e.MaxAttempts, WantsResult: e.WantsResult,
	}
	if e.Behind != (outbox.ID{}) {
		out.Behind = e.Behind.String()
	}
	if !e.Running.IsZero() {
		out.RunningSince = &e.Running
	}
	switch {
	case e.Reason != 0:
		out.State, out.SetAside = e.Reason.String(), &e.When
		return out
	case e.TTL > 0:
		at := time.Now().Add(e.Left)
		out.Expires = &at
	}
	if !e.At.IsZero() {
		out.State = api.StateDelayed
		return out
	}
	if out.Why == "" && e.Member != "" {
		out.Why = e.Member + " has it"
	}
	if out.Why == "" && out.RunningSince == nil {
		why, asked := absent[e.ID.Node]
		if !asked {
			why = a.absence(e.ID.Node)
			absent[e.ID.Node] = why
		}
		out.Why = why
	}
	return out
}

// absence returns why node cannot receive messages, or "" if it can.
func (a *Agent) absence(node string) string {
	err := a.findReceiver(node)
	switch obstacle, _ := explainIsolation(err); {
	case obstacle != "" && errors.Is(err, cluster.ErrUnknownNode): // the name may be misspelt all the same
		return whyUnknown + "; " + obstacle
	case obstacle != "":
		return obstacle
	case errors.Is(err, cluster.ErrEmptyGroup):
		return cluster.ErrEmptyGroup.Error()
	case errors.Is(err, cluster.ErrUnknownNode):
		return whyUnknown
	case errors.Is(err, cluster.ErrLeft):
		return "it left the cluster" + ago(err)
	case errors.Is(err, cluster.ErrFailed):
		return "it has failed" + ago(err)
	case errors.Is(err, cluster.ErrUnproven):
		return unproven(err)
	case errors.Is(err, cluster.ErrNoService):
		return "it is alive but does not accept messages"
	}
	return ""
}

package agent

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
)

func (d diskOutbox) Counts(ctx context.Context) ([]api.OutboxCount, error) {
	counts, err := d.box.Counts()
	if err != nil {
		return nil, boxFault(ctx, "cannot count the outbox", "", err)
	}
	why := make(map[string]string)
	for _, r := range d.box.Receivers() {
		why[r.Node] = cmp.Or(d.agent.unavailableReason(r.Node), r.Problem)
	}
	all := make([]api.OutboxCount, len(counts))
	for i, c := range counts {
		all[i] = api.OutboxCount{Node: c.Node, Waiting: c.Waiting, Running: c.Running, Delayed: c.Delayed, Dead: c.Dead, Why: why[c.Node]}
	}
	return all, nil
}

func (d diskOutbox) List(ctx context.Context, q sharedoutbox.ListQuery) (sharedoutbox.Page, error) {
	list := d.messagePage
	if q.Dead {
		list = friend.Of(d.box).DeadLetterPage
	}
	entries, next, err := list(q.Node, outbox.ID(q.Cursor))
	if err != nil {
		return sharedoutbox.Page{}, boxFault(ctx, "cannot list the outbox", "", err)
	}
	page, absent := sharedoutbox.Page{Next: sharedoutbox.Cursor(next)}, make(map[string]string)
	for i := range entries {
		page.Entries = append(page.Entries, d.entry(&entries[i], absent))
	}
	return page, nil
}

func (d diskOutbox) messagePage(node string, after outbox.ID) (entries []outbox.Entry, next outbox.ID, err error) {
	const pageSize = 256
	entries, err = d.box.List(node, after, pageSize)
	if len(entries) == pageSize {
		next = entries[pageSize-1].ID
	}
	return entries, next, err
}

// entry converts e for the API. absent caches the results of unavailableReason by node.
func (d diskOutbox) entry(e *outbox.Entry, absent map[string]string) api.OutboxEntry {
	out := api.OutboxEntry{
		ID: e.ID.String(), Node: e.ID.Node, Member: e.Member, State: api.StateWaiting, Topic: e.Topic, Key: e.Key, Size: e.Size,
		Put: e.Put, TTL: e.TTL.Milliseconds(), Attempts: e.Attempts, MaybeHandled: e.MaybeHandled, Why: e.Text, Cancelled: e.Cancelled,
		At: e.At, MaxAttempts: e.MaxAttempts, WantsResult: e.WantsResult, Origin: friend.Of(d.box).Origin(e), PlainWhy: plainWhy(e.Text),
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
			why = d.agent.unavailableReason(e.ID.Node)
			absent[e.ID.Node] = why
		}
		out.Why = why
	}
	return out
}

// unavailableReason returns why node cannot receive messages, or "" if it can.
func (a *Agent) unavailableReason(node string) string {
	err := a.checkReceiver(node)
	switch obstacle, _ := explainIsolation(err); {
	case obstacle != "" && errors.Is(err, cluster.ErrUnknownNode): // report both, because the name may also be misspelled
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
		return unprovenReason(err)
	case errors.Is(err, cluster.ErrNoService):
		return "it is alive but does not accept messages"
	}
	return ""
}

package agent

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/outbox"
)

// This file routes operations on stored messages to the local outbox, the shared outbox, or both.

func (a *Agent) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	store, err := a.outboxOf(call.ID, parseJobID)
	if err != nil {
		return api.Job{}, err
	}
	job, err := store.Job(ctx, call)
	job.PlainWhy = plainWhy(job.Why) // the host of a shared outbox sends only Why
	return job, err
}

func (a *Agent) OutboxShow(ctx context.Context, id string) (api.OutboxEntry, error) {
	store, err := a.outboxOf(id, parseMessageID)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	return store.Show(ctx, id)
}

func (a *Agent) OutboxRemove(ctx context.Context, id string) (api.OutboxEntry, error) {
	store, err := a.outboxOf(id, parseMessageID)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	return store.Remove(ctx, id)
}

// OutboxRetry requeues a message and returns its ID, which may be a new one.
func (a *Agent) OutboxRetry(ctx context.Context, id string) (string, error) {
	store, err := a.outboxOf(id, parseMessageID)
	if err != nil {
		return "", err
	}
	return store.Retry(ctx, id)
}

func (a *Agent) outboxOf(text string, parse func(string) (outbox.ID, error)) (sharedoutbox.Store, error) {
	id, err := parse(text)
	isShared := protocol.IsSharedJob(id.Seq) && protocol.IsGroup(id.Node)
	switch {
	case isShared && a.sharedOutbox != nil:
		return a.sharedOutbox, nil
	case isShared:
		reason := fmt.Sprintf("the job %s belongs to a shared outbox, which the agent %s does not use", display.Word(text), a.Cluster.Name())
		return nil, api.Explain(api.CodeNoMessage, "", reason, api.Advise("start every agent with the same --outbox-at"), nil)
	case a.localOutbox == nil && a.sharedOutbox == nil:
		return nil, a.noOutbox("")
	case err != nil:
		return nil, err
	case a.localOutbox == nil:
		return nil, a.unknownJob(id)
	}
	return a.localOutbox, nil
}

// outboxesFor returns the outboxes that may have messages for receiver, which is a node, a group, or "" for all.
func (a *Agent) outboxesFor(receiver string) (stores []sharedoutbox.Store, err error) {
	if a.localOutbox != nil {
		stores = append(stores, a.localOutbox)
	}
	if a.sharedOutbox != nil && (receiver == "" || protocol.IsGroup(receiver)) {
		stores = append(stores, a.sharedOutbox)
	}
	if len(stores) == 0 {
		return nil, a.noOutbox("")
	}
	return stores, nil
}

func (a *Agent) OutboxCounts(ctx context.Context) ([]api.OutboxCount, error) {
	stores, err := a.outboxesFor("")
	if err != nil {
		return nil, err
	}
	sums := make(map[string]api.OutboxCount)
	for _, store := range stores {
		counts, err := store.Counts(ctx)
		if err != nil {
			return nil, err
		}
		for _, c := range counts {
			sum := sums[c.Node]
			sum.Node, sum.Why = c.Node, cmp.Or(sum.Why, c.Why)
			sum.Waiting += c.Waiting
			sum.Running += c.Running
			sum.Delayed += c.Delayed
			sum.Dead += c.Dead
			sums[c.Node] = sum
		}
	}
	all := make([]api.OutboxCount, 0, len(sums))
	for _, receiver := range slices.Sorted(maps.Keys(sums)) {
		all = append(all, sums[receiver])
	}
	return all, nil
}

// OutboxList yields the messages for node, or for all receivers if node is empty. With dead, it yields only dead
// letters. Local messages come first, so they are listed even if the shared outbox is unavailable.
func (a *Agent) OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[api.OutboxEntry, error] {
	return func(yield func(api.OutboxEntry, error) bool) {
		stores, err := a.outboxesFor(node)
		if err != nil {
			yield(api.OutboxEntry{}, err)
		}
		for _, store := range stores {
			if !yieldPages(ctx, store, sharedoutbox.ListQuery{Node: node, Dead: dead}, yield) {
				return
			}
		}
	}
}

// yieldPages lists a store page by page, so a slow reader holds no transaction. It reports whether it reached the end.
func yieldPages(ctx context.Context, store sharedoutbox.Store, q sharedoutbox.ListQuery, yield func(api.OutboxEntry, error) bool) bool {
	for {
		page, err := store.List(ctx, q)
		if err != nil {
			yield(api.OutboxEntry{}, err)
			return false
		}
		for _, e := range page.Entries {
			if ctx.Err() != nil || !yield(e, nil) {
				return false
			}
		}
		if page.Next == (sharedoutbox.Cursor{}) {
			return true
		}
		q.Cursor = page.Next
	}
}

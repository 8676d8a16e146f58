package sharedoutbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Policy decides what the sender of a request may do. access.Receiver implements it.
type Policy interface {
	Allows(ctx context.Context, kind, topic string) bool
	AllowsSome(ctx context.Context, kind string) bool
}

// Host serves a Store to other agents.
//
// Permissions are per topic, not per job. An agent that may store jobs on a topic may also read, cancel and retry all
// jobs on that topic. Job IDs are not secret.
type Host struct {
	store    Store
	policy   Policy
	notifier *notifier
}

// Serve starts serving store. Call [Host.Close] before the transport shuts down.
func Serve(store Store, transport Transport, policy Policy) (*Host, error) {
	h := newHost(store, transport, policy)
	if err := transport.Reserve(protocol.TopicSharedOutbox, h.answer); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

func newHost(store Store, transport Transport, policy Policy) *Host {
	return &Host{store: store, policy: policy, notifier: newNotifier(store, transport)}
}

// Close stops the notifications. Requests are served for as long as the transport accepts them.
func (h *Host) Close() { h.notifier.close() }

func (h *Host) answer(ctx context.Context, from string, frame []byte) ([]byte, error) {
	_, r, err := h.respond(ctx, from, frame)
	if err != nil {
		return nil, err
	}
	return encodeFrame(&r, r.payload)
}

// respond executes the request in frame. The returned request is nil if it was refused without being parsed.
func (h *Host) respond(ctx context.Context, from string, frame []byte) (*request, reply, error) {
	if !h.policy.AllowsSome(ctx, api.KindOutbox) {
		return nil, reply{Fault: forbidden(from, api.KindOutbox, "any topic")}, nil
	}
	req, err := parseRequest(frame)
	if err != nil {
		return nil, reply{Fault: notUnderstood(err)}, nil
	}
	r, err := h.execute(ctx, from, req)
	fault, ok := errors.AsType[*api.Fault](err)
	if !ok {
		return req, r, err
	}
	// Change these codes, because the caller would take them to be about its own agent.
	if fault.Code == api.CodeUnreachable || fault.Code == api.CodeCanceled {
		fault = api.Explain(api.CodeUnavailable, fault.Outcome, cmp.Or(fault.Reason, fault.Message), api.Advise("try again when that node is back in service"), nil)
	}
	return req, reply{Fault: fault}, nil
}

func (h *Host) execute(ctx context.Context, from string, req *request) (r reply, err error) {
	switch req.Op {
	case opPing:
	case opPut:
		r.ID, err = h.put(ctx, from, req)
	case opCounts:
		r.Counts, err = h.counts(ctx)
	case opList:
		r.Page, err = h.list(ctx, req.List)
	case opJob, opShow, opRemove, opRetry:
		r, err = h.executeOnJob(ctx, from, req)
	default:
		err = notUnderstood(fmt.Errorf("unknown operation %.40q", req.Op))
	}
	return r, err
}

func (h *Host) put(ctx context.Context, from string, req *request) (string, error) {
	err := h.authorize(ctx, from, api.KindOutbox, req.Message.Topic)
	if err == nil && req.Message.Result {
		err = h.authorize(ctx, from, api.KindRequest, req.Message.Topic)
	}
	if err != nil {
		return "", err
	}
	extra := wiring.PutOptions{Origin: cmp.Or(access.PeerOf(ctx), from), Request: req.Put, PlainKey: req.PlainKey}
	return h.store.Put(codec.WithHeaders(ctx, req.headers), req.Message, req.body, extra)
}

func (h *Host) executeOnJob(ctx context.Context, from string, req *request) (r reply, err error) {
	job, err := h.store.Job(ctx, api.JobCall{ID: req.ID})
	if err != nil {
		return r, err
	}
	if !h.policy.Allows(ctx, api.KindOutbox, job.Topic) {
		return r, forbidden(from, api.KindOutbox, "the topic of the job "+job.ID)
	}
	switch req.Op {
	case opJob:
		return h.job(ctx, from, req, job)
	case opShow:
		r.Entry, err = h.store.Show(ctx, req.ID)
		r.body, r.Entry.Content = r.Entry.Content, nil
	case opRemove:
		r.Entry, err = h.store.Remove(ctx, req.ID)
	case opRetry:
		r.ID, err = h.store.Retry(ctx, req.ID)
	}
	r.Entry.Why = h.redact(ctx, r.Entry.Why, r.Entry.PlainWhy)
	return r, err
}

func (h *Host) job(ctx context.Context, from string, req *request, job api.Job) (r reply, err error) {
	switch req.Action {
	case "":
	case api.JobCancel, api.JobRetry:
		job, err = h.store.Job(ctx, api.JobCall{ID: req.ID, Action: req.Action})
	default:
		err = notUnderstood(fmt.Errorf("unknown action %.40q", req.Action))
	}
	if err != nil {
		return r, err
	}
	if req.Notify && !job.HasFinished() {
		h.notifier.watch(from, req.ID)
	}
	job.Why = h.redact(ctx, job.Why, job.PlainWhy)
	if job.HasResult && !h.policy.Allows(ctx, api.KindRequest, job.Topic) {
		job.HasResult, job.Result = false, nil
		job.Why = fmt.Sprintf(wiretext.ResultForbidden+"%s needs a policy rule that allows request on the job's topic", from)
	}
	if job.HasResult && string(req.body) != stateOnly {
		_, _ = h.store.Job(ctx, api.JobCall{ID: req.ID, ReadsResult: true}) // after an error, the result stays unread
	}
	return reply{Job: job, HasOptions: job.HasOptions, body: job.Result}, nil
}

func (h *Host) counts(ctx context.Context) ([]api.OutboxCount, error) {
	counts, err := h.store.Counts(ctx)
	if !h.seesAllTopics(ctx) {
		for i := range counts {
			counts[i].Why = "" // it may quote a job on a topic that the caller may not see
		}
	}
	return counts, err
}

func (h *Host) list(ctx context.Context, q ListQuery) (Page, error) {
	page, err := h.store.List(ctx, q)
	page.Entries = slices.DeleteFunc(page.Entries, func(e api.OutboxEntry) bool {
		return !h.policy.Allows(ctx, api.KindOutbox, e.Topic)
	})
	for i, e := range page.Entries {
		page.Entries[i].Why = h.redact(ctx, e.Why, e.PlainWhy)
	}
	return page, err
}

// seesAllTopics reports whether the caller may use every topic. Only the pattern "*" matches the empty topic.
func (h *Host) seesAllTopics(ctx context.Context) bool {
	return h.policy.Allows(ctx, api.KindOutbox, "")
}

// redact returns why, or plain if the caller may not see all topics. why may include a worker's suggestions of similar
// topics, which were filtered by the host's rights rather than the caller's. plain omits them, and is empty if there
// are none.
func (h *Host) redact(ctx context.Context, why, plain string) string {
	if plain == "" || h.seesAllTopics(ctx) {
		return why
	}
	return plain
}

func (h *Host) authorize(ctx context.Context, from, kind, topic string) error {
	if h.policy.Allows(ctx, kind, topic) {
		return nil
	}
	return forbidden(from, kind, fmt.Sprintf("the topic %.255q", topic))
}

func forbidden(node, kind, topic string) *api.Fault {
	reason := fmt.Sprintf(wiretext.JobForbidden+"%s to use %s on %s", node, kind, topic)
	f := api.Explain(api.CodeRefused, "", reason, api.Advise("add a rule, and publish it with %s", api.Command("ca policy")), nil)
	f.Denied = true
	return f
}

func notUnderstood(err error) *api.Fault {
	return api.Explain(api.CodeRefused, "", "the request was not understood: "+err.Error(), api.Advise("upgrade that node"), err)
}

package sharedoutbox

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

// Replica describes this node's server of a replicated outbox. *replica.Server implements it.
type Replica interface {
	Generation() int64
	Redirect() (leader, reason, remedy string)
}

// ReplicatedHost is a [Host] while its server is the leader, and otherwise redirects the callers.
type ReplicatedHost struct {
	Transport Transport
	Policy    Policy

	replica Replica
	term    atomic.Pointer[leaderTerm]
}

type leaderTerm struct {
	*Host
	confirm func(context.Context) error
}

func (h *ReplicatedHost) Serve(replica Replica) error {
	h.replica = replica
	return h.Transport.Reserve(protocol.TopicSharedOutbox, h.answer)
}

// Lead serves store until stop is called. confirm must return nil only if this server was the leader at some point
// while confirm ran.
func (h *ReplicatedHost) Lead(store Store, confirm func(context.Context) error) (stop func()) {
	host := newHost(store, h.Transport, h.Policy)
	h.term.Store(&leaderTerm{host, confirm})
	return func() {
		h.term.Store(nil)
		host.Close()
	}
}

func (h *ReplicatedHost) answer(ctx context.Context, from string, frame []byte) ([]byte, error) {
	r, err := h.respond(ctx, from, frame)
	if err != nil {
		return nil, err
	}
	r.Generation = h.replica.Generation()
	return encodeFrame(&r, r.payload)
}

func (h *ReplicatedHost) respond(ctx context.Context, from string, frame []byte) (reply, error) {
	term := h.term.Load()
	if term == nil {
		return h.redirect(), nil
	}
	req, r, err := term.respond(ctx, from, frame)
	switch {
	case err != nil:
	case r.Fault != nil && r.Fault.Code == api.CodeUnavailable:
		r.Fault = api.Explain(api.CodeUnavailable, r.Fault.Outcome, "its leader stepped down during the call", api.Advise("try again"), nil)
	case r.Fault != nil && r.Fault.Code == api.CodeDiskFull:
		reason := describe(req, r.Fault.Outcome) + ": its servers have too little disk space for new jobs"
		advice := api.Advise("stored jobs are safe and still run; wait for them to finish, or add disk space on the servers that %s lists", api.Command("doctor"))
		r.Fault = api.Explain(api.CodeDiskFull, r.Fault.Outcome, reason, advice, nil)
	case mayBeStale(req, &r) && term.confirm(ctx) != nil:
		r = h.redirect()
	}
	return r, err
}

// mayBeStale reports whether r could be outdated if this server has unknowingly lost the leadership. Replies to changes
// cannot be, because the commit proves leadership. Nor can a done job, whose state is final. req may be nil if r has a
// fault.
func mayBeStale(req *request, r *reply) bool {
	if r.Fault != nil {
		return r.Fault.Code == api.CodeNoMessage
	}
	return !req.changesOutbox() && r.Job.State != api.StateDone
}

func (h *ReplicatedHost) redirect() reply {
	leader, reason, remedy := h.replica.Redirect()
	return reply{Redirect: &redirect{Leader: leader, Reason: reason, Remedy: remedy}}
}

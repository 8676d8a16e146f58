package server

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Backend is the agent behind the control socket and the gateway.
//
// An agent serves calls as soon as it starts, but knows no other node until it has joined. Until then, a node or group
// that is missing from its member list may still exist.
type Backend interface {
	api.Agent

	// Self returns the node's name, and its instance in hexadecimal.
	Self() (name, instance string)
	// SharedOutbox returns a string that is equal on agents that use the same shared outbox, or "" without one.
	SharedOutbox() string
	// LinkIsFull reports whether data for node is queued behind a link that is working but saturated.
	LinkIsFull(node string) bool
	Charter(ctx context.Context, call admin.CharterCall) (admin.CharterAnswer, error)
	Examine(ctx context.Context, q doctor.Query) (doctor.View, error)
	Backlog(ctx context.Context, group string) (backlog.Summary, error)
	RoundTrip(ctx context.Context, between api.Pair) (status.Link, error)
	Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error)
	Nearby(ctx context.Context, miss api.Miss) (api.Nearby, error)
	// Job returns the state of a stored message. A wait fails as soon as the agent begins to shut down.
	Job(ctx context.Context, call api.JobCall) (api.Job, error)
	// OutboxCounts counts the stored messages of each receiver without reading them, sorted by name.
	OutboxCounts(ctx context.Context) ([]api.OutboxCount, error)
	// OutboxContents returns what the agent's outboxes hold. It also works after Leave.
	OutboxContents() api.OutboxContents
	Drain(ctx context.Context, timeout time.Duration) iter.Seq2[api.DrainProgress, error]

	// IdentityFeed yields the state that other processes need to use the agent's identity, and then each change.
	IdentityFeed(ctx context.Context) iter.Seq2[api.IdentityFeed, error]

	// Ports returns the agent's forwarded ports, or nil if it cannot forward any.
	Ports() *tunnel.Set
	// Router returns the node's router. If it is nil, other processes make their connections without the agent.
	Router() underlay.Router
	// Substituter is told about each of the router's connections that is passed to another process.
	underlay.Substituter

	// FastPath, SessionMemory and Maps return what the sessions of all servers share. Each may be nil; see session.Config.
	FastPath() session.FastPath
	SessionMemory() *session.Memory
	Maps() *mapset.Set

	// AwaitJoin waits until the agent has tried its seeds. It returns a fault if ctx is done or the agent shuts down
	// first.
	AwaitJoin(ctx context.Context) error
	// CheckJoined returns a fault if the agent has not seen its cluster yet: it is still joining,
	// or it is alone because none of its seeds has answered.
	CheckJoined() error
}

// awaitJoin delays a call that needs the member list until the agent has joined, for up to 75% of ctx's timeout. After
// that it fails, unless toOne is set. A call to one named receiver proceeds, because the receiver may be the agent's
// own node.
func (b *base) awaitJoin(ctx context.Context, toOne bool) error {
	ctx, cancel := await.Share(ctx, 0.75)
	defer cancel()
	if err := b.agent.AwaitJoin(ctx); err != nil && !toOne {
		return err
	}
	return nil
}

// deniesReceiver reports whether err says that a node or group is unknown or has failed. Such an error is unreliable
// before the agent has joined.
func deniesReceiver(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code != api.CodeUnreachable && (f.Code == api.CodeUnknownNode || f.Code == api.CodeEmptyGroup || errors.Is(err, cluster.ErrFailed) || errors.Is(err, wiring.ErrPartialView))
}

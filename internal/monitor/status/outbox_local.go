package status

import (
	"cmp"
	"context"
	"errors"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/wiring"
)

// CheckLocalJob returns a *wiring.LocalJobError if a group job may belong in a shared outbox instead of this node's.
func (r *Reporter) CheckLocalJob(ctx context.Context) error {
	r, node := r, r.parts.Cluster
	r.mu.Lock()
	servers, isCached := r.outboxAt, r.noSharedOutbox != nil && !await.IsClosed(r.noSharedOutbox)
	r.mu.Unlock()
	if isCached {
		return nil
	}
	changed := friend.Of(node).GroupsChanged()
	if servers == "" {
		servers = r.findOutboxServer(ctx)
	}
	switch {
	case servers != "" || r.hasNeverJoined():
		return &wiring.LocalJobError{Node: node.Name(), Servers: servers}
	case ctx.Err() != nil:
		return await.Cause(ctx)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.noSharedOutbox = changed
	return nil
}

// findOutboxServer returns a member that advertises a shared outbox, or "". A server that is down still counts.
func (r *Reporter) findOutboxServer(ctx context.Context) (down string) {
	node := friend.Of(r.parts.Cluster)
	for _, m := range node.Gossipers() {
		if _, isServer := m.Services[replication.Service]; isServer {
			down = m.Name
		}
	}
	ctx, cancel := context.WithTimeout(ctx, serverQueryTime)
	defer cancel()
	return cmp.Or(node.FindMemberOffering(ctx, replication.Service), down)
}

// hasNeverJoined reports whether the node expects a cluster that it has never reached. A node that has been in its
// cluster before may store jobs while it is offline.
func (r *Reporter) hasNeverJoined() bool {
	notJoined, ok := errors.AsType[*wiring.NotJoinedError](friend.Of(r.parts.Cluster).CheckJoined())
	return ok && notJoined.IsNew
}

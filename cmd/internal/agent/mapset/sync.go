package mapset

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// AwaitSync waits until the replica has caught up or has found no other replica. It fails if ctx is done first.
func (m *Map) AwaitSync(ctx context.Context) (api.MapState, error) {
	state, err := m.stateAfter(ctx)
	if state.Sync == api.SyncBehind {
		return state, fault(api.CodeTimeout, `%s; try again, and see "parley doctor"`, state.Warning)
	}
	return m.reported(state), err
}

// reported returns the state to show to clients. A leaf without a home is shown as behind, because it may have missed
// changes even though it is not waiting for any.
func (m *Map) reported(state api.MapState) api.MapState {
	if state.Warning != "" || !friend.Of(m.set.node).IsCutOff() {
		return state
	}
	return api.MapState{Sync: api.SyncBehind, Warning: "this node's copy of the map " + m.spec.Name + " may be out of date: this node is a leaf that cannot reach any home"}
}

// AwaitStart is like AwaitSync, but waits only until the map has been open for the given duration, and for at most 75%
// of ctx's timeout. A replica that is still behind is then not an error. This keeps the map usable on a node that
// cannot catch up, such as a reader without a writer.
//
// A conflict with another node's options is not an error either if the replica has keys or has been used. This keeps
// one misconfigured node from stopping the clients of others.
func (m *Map) AwaitStart(ctx context.Context, held time.Duration) (api.MapState, error) {
	ctx, cancelShare := await.Share(ctx, 0.75)
	defer cancelShare()
	ctx, cancel := context.WithDeadline(ctx, m.opened.Add(held))
	defer cancel()
	state, err := m.stateAfter(ctx)
	if state.Sync == api.SyncConflict && (m.wasUsed.Load() || m.shared.Len() > 0) {
		return state, nil
	}
	if err == nil && state.Sync != api.SyncBehind {
		m.wasUsed.Store(true)
	}
	return m.reported(state), err
}

// IsBehind reports whether the replica has yet to catch up for the first time, and so cannot tell which keys exist.
func (m *Map) IsBehind() bool { return m.stateNow().Sync == api.SyncBehind }

func (m *Map) stateAfter(ctx context.Context) (api.MapState, error) {
	err := m.shared.Synced(ctx)
	switch {
	case err == nil && m.shared.CaughtUp():
		return api.MapState{Sync: api.SyncCaughtUp}, nil
	case err == nil:
		return api.MapState{Sync: api.SyncAlone}, nil
	case errors.Is(err, cluster.ErrClosed):
		return api.MapState{Sync: api.SyncAlone}, m.whyClosed()
	case errors.Is(err, cluster.ErrOtherOptions):
		conflict := fault(api.CodeRefused, "the map %s is not synchronized with another node's copy: %v", m.spec, reason(err))
		return api.MapState{Sync: api.SyncConflict, Warning: conflict.Message}, conflict
	}
	missing := reason(err)
	if unsynced, ok := errors.AsType[*wiring.UnsyncedError](err); ok {
		missing = unsynced.Missing
	}
	return api.MapState{Sync: api.SyncBehind, Warning: "this node's copy of the map " + m.spec.Name + " has not caught up: " + missing.Error()}, nil
}

func (m *Map) stateNow() api.MapState {
	noWait, expire := context.WithCancel(context.Background())
	expire()
	state, _ := m.stateAfter(noWait) // the state includes the reason
	return state
}

func (m *Map) describe() api.MapInfo {
	info := api.MapInfo{Name: m.spec.Name, Owned: m.spec.Owned, MaxAge: m.spec.age(), Keys: m.shared.Len(), MapState: m.reported(m.stateNow())}
	if err := friend.Of(m.shared).WriteError(); err != nil {
		info.WriteError = err.Error()
	}
	return info
}

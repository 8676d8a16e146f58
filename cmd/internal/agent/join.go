package agent

import (
	"context"
	"errors"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/hub"
)

// Bootstrap makes the node visible and tries each seed of Config.Cluster.RetryJoin once.
// Seeds that do not answer are no error. All are retried in the background, also after an error.
func (a *Agent) Bootstrap(ctx context.Context) error {
	if err := a.parts.Join(ctx); err != nil {
		return joinFault(ctx, a.cfg.Cluster.RetryJoin, err)
	}
	return nil
}

// Join contacts seeds and returns how many answered.
func (a *Agent) Join(ctx context.Context, seeds []string) (int, error) {
	n, err := a.Cluster.Join(ctx, seeds...)
	if err != nil {
		return n, joinFault(ctx, seeds, err)
	}
	return n, nil
}

// SetReady declares the join at the agent's start to be over. Calls that need the member list wait
// for that, and Info reports the agent as ready until it stops. It is called once.
func (a *Agent) SetReady() { close(a.ready) }

func (a *Agent) hasJoined() bool {
	select {
	case <-a.ready:
		return true
	default:
		return false
	}
}

// AwaitJoin implements server.Backend.
func (a *Agent) AwaitJoin(ctx context.Context) error {
	if a.hasJoined() {
		return nil
	}
	select {
	case <-a.ready:
		return nil
	case <-a.ctx.Done():
		return api.Stopping(api.NotDelivered, hub.ErrStopping)
	case <-ctx.Done():
		return notReady(stillJoining)
	}
}

// CheckJoined implements server.Backend.
func (a *Agent) CheckJoined() error {
	if !a.hasJoined() {
		return notReady(stillJoining)
	}
	if a.hasMet.Load() {
		return nil
	}
	if len(a.Cluster.Members()) > 1 {
		a.hasMet.Store(true)
		return nil
	}
	if slices.ContainsFunc(a.seeds(), func(s api.Seed) bool { return s.Error != "" }) {
		return notReady("none of its seeds has answered, so it knows no other node yet")
	}
	return nil
}

const stillJoining = "it is still joining its cluster"

func notReady(why string) *api.Fault {
	return api.NewFault(api.CodeUnreachable, api.NotDelivered,
		"the agent is not ready ("+api.NotDelivered+"): "+why+`; try again, and see its seeds in "parley info"`, nil)
}

func (a *Agent) seeds() (all []api.Seed) {
	for _, s := range a.Cluster.Seeds() {
		seed := api.Seed{Addr: s.Seed, Tried: s.Tried, Self: errors.Is(s.Err, cluster.ErrSelf)}
		if s.Err != nil && !seed.Self {
			seed.Error = s.Err.Error()
		}
		all = append(all, seed)
	}
	return all
}

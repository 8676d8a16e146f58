package agent

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

func (a *Agent) Maps() *mapset.Set { return a.maps }

func (a *Agent) reportedMaps() (all []status.Map) {
	for _, m := range a.maps.Describe() {
		reported := status.Map{Name: m.Name, Owned: m.Owned, Aged: m.MaxAge != "", WriteError: m.WriteError}
		if m.Sync == api.SyncConflict {
			reported.Conflict = m.Warning
		}
		all = append(all, reported)
	}
	return all
}

func mapChange(before, after []mapset.Spec) *api.MapChange {
	if slices.Equal(before, after) {
		return nil
	}
	return &api.MapChange{Added: mapsExcept(after, before), Removed: mapsExcept(before, after)}
}

func mapsExcept(all, except []mapset.Spec) (names []string) {
	for _, spec := range all {
		if !slices.Contains(except, spec) {
			names = append(names, spec.String())
		}
	}
	return names
}

// FetchMap returns a replica of a map once it has synchronized. The replica receives updates until the node closes.
// It is read-only, because members accept no state from a temporary node.
func (c *Temporary) FetchMap(ctx context.Context, spec mapset.Spec) (*mapset.Map, error) {
	set := mapset.New(c.Cluster, friend.Of(c.Mail).Budget(), slog.New(slog.DiscardHandler))
	if err := set.Add([]mapset.Spec{spec}); err != nil {
		return nil, err
	}
	m, err := set.Find(spec.Name)
	if err != nil {
		return nil, err
	}
	state, err := m.AwaitSync(ctx)
	switch {
	case state.Sync == api.SyncConflict:
		return nil, fmt.Errorf("%w; with --join, name the map with the same options as the agents: %s, %[2]s:owned or %[2]s:AGE", err, spec.Name)
	case err == nil && state.Sync == api.SyncAlone:
		return nil, api.NewFault(api.CodeNoMap, "", "no live node with write access has the map "+spec.Name+`; run "parley map" on an agent to list its maps`, nil)
	}
	return m, err
}

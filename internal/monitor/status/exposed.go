package status

import (
	"cmp"
	"context"
	"slices"
)

// Exposed is a local port or Unix socket that an agent exposes under a name. The local address is never
// included.
type Exposed struct {
	Name        string `json:"name"`
	Connections int    `json:"connections"`    // the number of open connections
	Down        string `json:"down,omitempty"` // why the local service is unreachable
}

func (r *Reporter) exposed(ctx context.Context, q Query) (all []Exposed) {
	r.mu.Lock()
	list := r.listExposed
	r.mu.Unlock()
	if list == nil {
		return nil
	}
	for _, port := range list(ctx, q.Fresh) {
		port.Down = excerpt(port.Down)
		all = append(all, port)
	}
	slices.SortStableFunc(all, func(a, b Exposed) int { return cmp.Compare(b.Down, a.Down) })
	return first(maxList, all)
}

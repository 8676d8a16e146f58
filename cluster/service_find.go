package cluster

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/internal/auth/access"
)

// FindMemberOffering returns a live member that offers service, or "". It ignores leaves, so that its cost does not
// depend on their number. It waits only for members that may offer the service and whose services are not fetched yet.
func (a nodeAPI) FindMemberOffering(ctx context.Context, service string) string {
	n := a.n
	for _, r := range n.collect(n.table.Gossipers) {
		if r.Alive() && unfetched(r, service) {
			_ = n.FetchServices(ctx, r.Name, service) // a member that does not respond is skipped
			r = n.current(r.Name)
		}
		if r.Alive() && r.Offer(service) != "" {
			return r.Name
		}
	}
	return ""
}

// Recipients returns the live members, excluding this node and observers, keyed by name. The value is true if
// the member offers service, or might offer it among services that have not been fetched yet.
//
// Deprecated:
// Internal to Parley. Use [Node.Members] or [Node.Providers].
func (n *Node) Recipients(service string) map[string]bool {
	if service == access.ProbeName && n.identity != nil {
		return map[string]bool{access.ProbeName: true}
	}
	out := make(map[string]bool)
	n.mu.RLock()
	defer n.mu.RUnlock()
	for r := range n.table.Listed() {
		if r.Alive() && (r.Name != n.name || n.settings.Observer) {
			out[r.Name] = service != "" && (!n.catalog.demandLocked(r, service).IsZero() || r.Offer(service) != "")
		}
	}
	return out
}

// Lacks reports whether Recipients would list node with the value false.
func (a nodeAPI) Lacks(node, service string) bool {
	_, err := a.n.liveMember(node, service)
	return errors.Is(err, ErrNoService) && (node != a.n.name || a.n.settings.Observer)
}

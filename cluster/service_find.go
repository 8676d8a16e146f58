package cluster

import (
	"context"
	"errors"
)

// FindMemberOffering returns a live member that offers service, or "". It ignores leaves, so that its cost does not
// depend on their number. It waits only for members that may offer the service and whose services are not fetched yet.
func (a nodeAPI) FindMemberOffering(ctx context.Context, service string) string {
	n := a.Node
	for _, r := range n.roster.Gossipers() {
		if r.Alive() && r.NeedsFetch(service) {
			_ = n.FetchServices(ctx, r.Name, service) // a member that does not respond is skipped
			r = n.roster.Current(r.Name)
		}
		if r.Alive() && r.Offer(service) != "" {
			return r.Name
		}
	}
	return ""
}

// Recipients returns the live members, excluding this node and observers, keyed by name. The value is true if
// the member offers service, or might offer it among services that have not been fetched yet.
func (a nodeAPI) Recipients(service string) map[string]bool {
	out := make(map[string]bool)
	a.roster.RLock()
	defer a.roster.RUnlock()
	for r := range a.table.Listed() {
		if r.Alive() && (r.Name != a.name || a.settings.Observer) {
			out[r.Name] = service != "" && (!a.catalog.DemandLocked(r, service).IsZero() || r.Offer(service) != "")
		}
	}
	return out
}

// Lacks reports whether Recipients would list node with the value false.
func (a nodeAPI) Lacks(node, service string) bool {
	_, err := a.lookups.liveMember(node, service)
	return errors.Is(err, ErrNoService) && (node != a.name || a.settings.Observer)
}

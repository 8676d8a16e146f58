package cluster

import "context"

// FindMemberOffering returns a live member that offers service, or "". It ignores leaves, so that its cost does not
// depend on their number. It waits only for members that may offer the service and whose services are not fetched yet.
func (a nodeAPI) FindMemberOffering(ctx context.Context, service string) string {
	n := a.n
	for _, r := range n.collect(n.table.Gossipers) {
		if r.Alive() && n.catalog.unfetched(r, service) {
			_ = n.FetchServices(ctx, r.Name, service) // a member that does not respond is skipped
			r = n.current(r.Name)
		}
		if r.Alive() && r.Offer(service) != "" {
			return r.Name
		}
	}
	return ""
}

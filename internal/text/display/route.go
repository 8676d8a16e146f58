package display

import "github.com/parley-mesh/parley/internal/net/underlay"

// Route is how a node's latest connection to another was made. It is zero before the first.
type Route struct {
	Kind underlay.RouteKind `json:"kind"`           // direct, call-back, punched, relayed
	Addr string             `json:"addr,omitempty"` // of the other node, as this one sees it
	Via  string             `json:"via,omitempty"`  // the home or relay that copies
}

// RouteTo returns the way that the router of a cluster has taken to node.
func RouteTo(router underlay.Router, node string) Route {
	taken := underlay.PathsOf(router).Route(node)
	route := Route{Kind: taken.Kind, Via: taken.Via}
	if taken.Addr.IsValid() {
		route.Addr = taken.Addr.String()
	}
	return route
}

// Word describes the way in one word, so that scripts can split a table at white space.
// It does not repeat the address that the row shows.
func (w Route) Word(shown string) string {
	switch {
	case w.Kind == underlay.RouteUnknown:
		return "-"
	case w.Via != "":
		return string(w.Kind) + "@" + w.Via
	case w.Kind == underlay.RouteDirect && w.Addr != shown:
		return string(w.Kind) + "@" + w.Addr
	}
	return string(w.Kind)
}

package display

import "github.com/parley-mesh/parley/internal/net/underlay"

// Route describes how a node's latest connection to another node was made. It is zero if there has been none.
type Route struct {
	Kind underlay.RouteKind `json:"kind"`           // direct, call-back, punched, relayed
	Addr string             `json:"addr,omitempty"` // the other node's address as seen from this node
	Via  string             `json:"via,omitempty"`  // the relaying home or member
}

func RouteTo(router underlay.Paths, node string) Route {
	taken := router.Route(node)
	route := Route{Kind: taken.Kind, Via: taken.Via}
	if taken.Addr.IsValid() {
		route.Addr = taken.Addr.String()
	}
	return route
}

// Word describes the route in one word, so that scripts can split a table at white space. shown is the address that the
// table row already contains, which is not repeated.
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

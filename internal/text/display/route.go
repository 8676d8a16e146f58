package display

import "github.com/parley-mesh/parley/internal/net/underlay"

// Way is how a node's latest connection to another was made. It is zero before the first.
type Way struct {
	Kind underlay.WayKind `json:"kind"`           // direct, call-back, punched, relayed
	Addr string           `json:"addr,omitempty"` // of the other node, as this one sees it
	Via  string           `json:"via,omitempty"`  // the home or relay that copies
}

// WayTo returns the way that the router of a cluster has taken to node.
func WayTo(router underlay.Router, node string) Way {
	taken := underlay.PathsOf(router).Way(node)
	way := Way{Kind: taken.Kind, Via: taken.Via}
	if taken.Addr.IsValid() {
		way.Addr = taken.Addr.String()
	}
	return way
}

// Word describes the way in one word, so that scripts can split a table at white space.
// It does not repeat the address that the row shows.
func (w Way) Word(shown string) string {
	switch {
	case w.Kind == underlay.WayUnknown:
		return "-"
	case w.Via != "":
		return string(w.Kind) + "@" + w.Via
	case w.Kind == underlay.WayDirect && w.Addr != shown:
		return string(w.Kind) + "@" + w.Addr
	}
	return string(w.Kind)
}

package sp

import "github.com/parley-mesh/parley/internal/wiring"

// directoryDeps holds the optional interfaces of a Directory. A socket gets a Directory with each name that it offers
// or follows, so they are resolved for each name.
type directoryDeps struct {
	node    Node             // nil: the Directory does not know its node's name
	address wiring.Addressed // nil: a listener advertises its bound address
	overdue wiring.OverdueLister
}

func resolveDeps(dir Directory) directoryDeps {
	d := directoryDeps{overdue: wiring.OverdueListerOf(dir)}
	d.node, _ = dir.(Node)
	d.address, _ = dir.(wiring.Addressed)
	return d
}

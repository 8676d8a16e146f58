package sp

import "github.com/parley-mesh/parley/internal/wiring"

// directoryDeps holds the optional interfaces of a Directory. They are resolved for each name, because a socket can
// use a different Directory for each name that it offers or follows.
type directoryDeps struct {
	node    Node             // nil if the Directory does not know its node's name
	address wiring.Addressed // if nil, a listener advertises its bound address
	overdue wiring.OverdueLister
}

func resolveDeps(dir Directory) directoryDeps {
	d := directoryDeps{overdue: wiring.OverdueListerOf(dir)}
	d.node, _ = dir.(Node)
	d.address, _ = dir.(wiring.Addressed)
	return d
}

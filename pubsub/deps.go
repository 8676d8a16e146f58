package pubsub

import (
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// deps holds the optional interfaces of the Directory that was passed to Open, or their fallbacks.
type deps struct {
	node     wiring.Node
	leaves   wiring.LeafChecker
	lineages underlay.Lineages
}

func resolveDeps(dir Directory) deps {
	return deps{
		node:     wiring.NodeOf(dir),
		leaves:   wiring.LeafCheckerOf(dir),
		lineages: underlay.LineagesOf(wiring.RouterOf(dir)),
	}
}

package netconn

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// WithholdStopFromDials keeps dials from being canceled when n stops. It simulates the worst case of context.AfterFunc,
// whose callback may run arbitrarily late.
func (n *Network) WithholdStopFromDials() { n.dialing = withoutAfterFunc{n.dialing} }

type withoutAfterFunc struct{ context.Context }

func (withoutAfterFunc) Value(any) any { return nil } // hides the inner context, so that package context uses AfterFunc below

func (withoutAfterFunc) AfterFunc(func()) (stop func() bool) { return func() bool { return true } }

// CountOfferChecks returns a counter of the members whose right to offer a listener n has checked.
func (n *Network) CountOfferChecks() *atomic.Int64 {
	counting := &countingPaths{Paths: n.paths}
	n.paths = counting
	return &counting.checks
}

type countingPaths struct {
	underlay.Paths
	checks atomic.Int64
}

func (p *countingPaths) MayOffer(node, name string) bool {
	p.checks.Add(1)
	return p.Paths.MayOffer(node, name)
}

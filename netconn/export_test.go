package netconn

import "context"

// WithholdStopFromDials keeps dials from being canceled when n stops. It simulates the worst case of context.AfterFunc,
// whose callback may run arbitrarily late.
func (n *Network) WithholdStopFromDials() { n.dialing = withoutAfterFunc{n.dialing} }

type withoutAfterFunc struct{ context.Context }

func (withoutAfterFunc) Value(any) any { return nil } // hides the inner context, so that package context uses AfterFunc below

func (withoutAfterFunc) AfterFunc(func()) (stop func() bool) { return func() bool { return true } }

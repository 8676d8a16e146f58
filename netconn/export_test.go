package netconn

import "context"

// WithholdStopFromDials is the worst schedule of context.AfterFunc: dials are not canceled when n stops.
func (n *Network) WithholdStopFromDials() { n.dialing = withoutAfterFunc{n.dialing} }

type withoutAfterFunc struct{ context.Context }

func (withoutAfterFunc) Value(any) any { return nil } // or package context would find the inner one

func (withoutAfterFunc) AfterFunc(func()) (stop func() bool) { return func() bool { return true } }

package gate

import (
	"context"
	"sync/atomic"
)

// Pass is the right of one connection to carry data. It lapses whenever the gate is shut, and is renewed by a check of
// the peer after the gate has opened. A nil Pass is always valid. The methods are safe for concurrent use.
type Pass struct {
	gate    *Gate
	check   func() error
	checked atomic.Uint64 // the gate's mark before the last check that passed
}

// Pass returns the Pass of a connection that has had its handshake. check returns why the peer is no longer trusted.
func (g *Gate) Pass(check func() error) *Pass {
	if g == nil {
		return nil
	}
	return &Pass{gate: g, check: check}
}

// IsValid reports whether data may pass now. Otherwise the caller needs Renew.
func (p *Pass) IsValid() bool {
	return p == nil || p.gate.IsOpen() && p.checked.Load() == p.gate.mark.Load()
}

// Renew checks the peer if the Pass has lapsed. While the gate is shut it returns a channel instead, after whose
// closing the caller tries again. An error is that of the check, or ErrEnded.
func (p *Pass) Renew() (retry <-chan struct{}, err error) {
	for !p.IsValid() {
		mark := p.gate.mark.Load()
		if retry, err = p.gate.Opening(); retry != nil || err != nil {
			return retry, err
		}
		if err := p.check(); err != nil {
			return nil, err
		}
		p.checked.Store(mark)
	}
	return nil, nil
}

// Await returns nil when the Pass is valid. An error is that of Renew, or wraps ErrShut and the cause of ctx.
func (p *Pass) Await(ctx context.Context) error { return awaitPassage(ctx, p.Renew) }

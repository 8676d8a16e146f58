package gate

import (
	"context"
	"sync/atomic"
)

// Permit is the right of one connection to carry data. It lapses whenever the gate is shut, and is renewed by a check of
// the peer after the gate has opened. A nil Permit is always valid. The methods are safe for concurrent use.
type Permit struct {
	gate    *Gate
	check   func() error
	checked atomic.Uint64 // the gate's mark before the last check that passed
}

// Permit returns the Permit of a connection that has had its handshake. check returns why the peer is no longer trusted.
func (g *Gate) Permit(check func() error) *Permit {
	if g == nil {
		return nil
	}
	return &Permit{gate: g, check: check}
}

// IsValid reports whether data may pass now. Otherwise the caller needs Renew.
func (p *Permit) IsValid() bool {
	return p == nil || p.gate.IsOpen() && p.checked.Load() == p.gate.mark.Load()
}

// Renew checks the peer if the Permit has lapsed. While the gate is shut it returns a channel instead, after whose
// closing the caller tries again. An error is that of the check, or ErrEnded.
func (p *Permit) Renew() (retry <-chan struct{}, err error) {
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

// Await returns nil when the Permit is valid. An error is that of Renew, or wraps ErrPaused and the cause of ctx.
func (p *Permit) Await(ctx context.Context) error { return awaitOpen(ctx, p.Renew) }

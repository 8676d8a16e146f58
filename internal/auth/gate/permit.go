package gate

import (
	"context"
	"sync/atomic"
)

// A Permit allows one connection to carry data. It becomes invalid whenever the gate is paused, and is renewed by
// checking the peer again after the gate has reopened. A nil Permit is always valid. The methods are safe for
// concurrent use.
type Permit struct {
	gate    *Gate
	check   func() error
	checked atomic.Uint64 // the gate's mark before the last successful check
}

// Permit returns a Permit for a connection that has completed its handshake. check returns an error if the peer is no
// longer trusted.
func (g *Gate) Permit(check func() error) *Permit {
	if g == nil {
		return nil
	}
	return &Permit{gate: g, check: check}
}

// IsValid reports whether data may pass. If not, the caller must call Renew.
func (p *Permit) IsValid() bool {
	return p == nil || p.gate.IsOpen() && p.checked.Load() == p.gate.mark.Load()
}

// Renew checks the peer again if the Permit is invalid. While the gate is paused, it instead returns a channel to
// wait on before retrying. Any error is from the check, or is ErrStopped.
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

// Await waits until the Permit is valid. Any error is from Renew, or wraps ErrPaused and the cause of ctx.
func (p *Permit) Await(ctx context.Context) error { return awaitOpen(ctx, p.Renew) }

package netconn

import (
	"context"
	"os"
	"time"
)

// While this node may have missed a revocation, a Conn writes nothing and buffers what it receives; see package gate.

// beginHolding makes c obey the revocation gate after the handshake. It waits until the peer is known to be trusted.
func (c *Conn) beginHolding(ctx context.Context) error {
	if c.tls == nil {
		return nil
	}
	gate := c.network.gate.Between(c.network.identity.Certificate(), c.proof.latest.Load().certificate)
	first := gate.Permit(func() error { return c.checkCertificate(make(map[string]error)) }) // the first check omits the policy, which admit checks
	c.records.permit = gate.Permit(func() error { return c.checkTrust(make(map[string]error)) })
	c.records.awaitPermit = func() error { return c.awaitPermit(&c.readDeadline) }
	return first.Await(ctx)
}

// awaitPermit waits until the gate allows data transfer. deadline points to c.readDeadline or c.writeDeadline.
func (c *Conn) awaitPermit(deadline *time.Time) error {
	for !c.records.permit.IsValid() {
		changed := c.changed.Next()
		retry, err := c.records.permit.Renew()
		if retry == nil {
			return err
		}
		if e := c.ended.Load(); e != nil && !e.readable {
			return os.ErrDeadlineExceeded // the same error that the socket returns after endLocked
		}
		select {
		case <-retry:
		case <-changed:
		case <-c.timerFor(deadline):
			return os.ErrDeadlineExceeded
		}
	}
	return nil
}

func (c *Conn) timerFor(deadline *time.Time) <-chan time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if deadline.IsZero() {
		return nil
	}
	return time.After(time.Until(*deadline))
}

package unicast

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/vigil"
)

// awaitTrustGate holds up a call while this node may have missed a revocation. Package sp would hold its bytes anyway.
// But here no receiver is chosen yet, and a call whose time runs out is known not to be delivered.
func (m *Messenger) awaitTrustGate(ctx context.Context) error {
	for {
		retry, err := m.cfg.trustGate.Opening()
		if retry == nil {
			return err
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", vigil.ErrShut, await.Cause(ctx))
		case <-m.pool.Closing():
			return ErrClosed
		}
	}
}

package access

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/identity"
)

// identified is a node, or a decorator that forwards its identity.
type identified interface{ Identity() *identity.Identity }

// IdentityOf returns the identity of the node behind value, or nil.
//
// If value has no method Identity, IdentityOf calls probe, which must invoke a method that reaches [Answer].
// The context of probe is already cancelled, so the method returns immediately if no node is behind it.
func IdentityOf(value any, probe func(context.Context)) *identity.Identity {
	if node, ok := value.(identified); ok {
		return node.Identity()
	}
	var answer atomic.Pointer[identity.Identity]
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), probeKey{}, &answer))
	cancel()
	probe(ctx)
	return answer.Load()
}

type probeKey struct{}

// Answer reports whether ctx is that of a probe by [IdentityOf], and if so gives it the node's identity, which may be nil.
func Answer(ctx context.Context, id *identity.Identity) bool {
	answer, isProbe := ctx.Value(probeKey{}).(*atomic.Pointer[identity.Identity])
	if isProbe {
		answer.Store(id)
	}
	return isProbe
}

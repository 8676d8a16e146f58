package access

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/parley-mesh/parley/identity"
)

// ProbeName is the name used in probes. It is not a valid node or service name, so a cluster node can distinguish a
// probe from any other call.
const ProbeName = "(probe)"

// Roster is the part of broadcast.Gossip and rekey.Directory that can be probed without a context.
// A cluster node that has an identity lists [ProbeName] among the recipients for the service [ProbeName].
type Roster interface {
	Recipients(service string) map[string]bool
}

var errHiddenByContext = errors.New("the node has an identity, but a decorator hides it; " +
	"add the method Identity() *identity.Identity to the node's decorator, or pass each context on unchanged")

// IdentityOf returns the identity of the node behind roster, which may be a decorator, or nil if there is none.
//
// If roster has no Identity method, IdentityOf calls probe, which must invoke a method that reaches [Answer]. It
// fails if the node has an identity and a decorator replaced the context passed to probe.
func IdentityOf(roster Roster, probe func(context.Context)) (*identity.Identity, error) {
	if id, ok := forwardedIdentity(roster); ok {
		return id, nil
	}
	if answer := askByContext(probe); answer != nil {
		return answer.id, nil
	}
	if roster.Recipients(ProbeName)[ProbeName] {
		return nil, errHiddenByContext
	}
	return nil, nil
}

// probeAnswer carries a node's identity, which may be nil, in a context or as an error.
type probeAnswer struct{ id *identity.Identity }

func (*probeAnswer) Error() string { return "this call only checks whether the node has an identity" }

type probeKey struct{}

// askByContext calls probe and returns the answer, or nil if the call did not reach [Answer]. The context is already
// canceled, so the call returns immediately even if there is no cluster node to answer it.
func askByContext(probe func(context.Context)) *probeAnswer {
	var answer atomic.Pointer[probeAnswer]
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), probeKey{}, &answer))
	cancel()
	probe(ctx)
	return answer.Load()
}

// Answer reports whether ctx belongs to a probe. If so, it stores id, which may be nil, as the probe's answer.
func Answer(ctx context.Context, id *identity.Identity) bool {
	answer, isProbe := ctx.Value(probeKey{}).(*atomic.Pointer[probeAnswer])
	if isProbe {
		answer.Store(&probeAnswer{id})
	}
	return isProbe
}

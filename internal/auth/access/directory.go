package access

import (
	"context"
	"errors"
	"iter"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
)

// Directory is the subset of sp.Directory and unicast.Directory that is safe to probe because it has no side effects.
// The node answers through the results of Lookup or, if a decorator filters lookups, through the context passed to
// Providers.
type Directory interface {
	Lookup(node, service string) (codec.Endpoint, error)
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
}

const (
	askIdentity = "identity" // Lookup fails with a *probeAnswer
	askSecured  = "secured"  // Lookup succeeds if the node has an identity; this works even if a decorator replaces errors
)

// securedMark is the instance number in the answer to askSecured. It distinguishes a real answer from that of a custom
// Directory that returns an endpoint for any name.
const securedMark = 0x5ec0_4ed0_5ec0_4ed0

// AnswerLookup returns a node's answer to a Lookup of [ProbeName]. id is the node's identity, or nil.
func AnswerLookup(service string, id *identity.Identity) (codec.Endpoint, error) {
	if service == askSecured && id != nil {
		return codec.Endpoint{URL: "tls+tcp://127.0.0.1:1", Instance: securedMark}, nil
	}
	return codec.Endpoint{}, &probeAnswer{id}
}

// ErrHidden means that the node has an identity, but a decorator prevents access to it.
var ErrHidden = errors.New("the node requires TLS, but the Directory hides its identity; " +
	"add the method Identity() *identity.Identity to the Directory, or wrap the errors of Lookup with %w")

// IdentityOfDirectory returns the identity of the node behind dir, which may be a decorator, or nil if there is none.
// The only error is [ErrHidden].
func IdentityOfDirectory(dir Directory) (*identity.Identity, error) {
	if id, ok := forwardedIdentity(dir); ok {
		return id, nil
	}
	if answer, found := probe(dir); found {
		return answer.id, nil
	}
	at, err := dir.Lookup(ProbeName, askSecured)
	if err == nil && at.Instance == securedMark {
		return nil, ErrHidden
	}
	return nil, nil
}

// IsSecured reports whether the node behind dir has an identity, even a hidden one.
func IsSecured(dir Directory) bool {
	id, err := IdentityOfDirectory(dir)
	return id != nil || err != nil
}

// IsCluster reports whether dir is a cluster node, or a decorator of one.
func IsCluster(dir Directory) bool {
	_, found := probe(dir)
	return found
}

func probe(dir Directory) (answer *probeAnswer, found bool) {
	_, err := dir.Lookup(ProbeName, askIdentity)
	if answer, found := errors.AsType[*probeAnswer](err); found {
		return answer, true
	}
	answer = askByContext(func(ctx context.Context) {
		for range dir.Providers(ctx, ProbeName) {
			break
		}
	})
	return answer, answer != nil
}

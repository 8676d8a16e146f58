package server

import (
	"context"
	"sync"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
)

// A grant is the authorization that a token or ticket gives its holder.
type grant struct {
	rights   rights.Rights
	validity context.Context // cancelled when the token is removed or loses a right
}

// keyring holds the valid tokens. They are looked up by hash, so timing reveals nothing about them.
type keyring struct {
	mu     sync.Mutex
	tokens map[secret]heldToken
}

type heldToken struct {
	grant
	invalidate context.CancelFunc
}

func (k *keyring) find(token string) (_ grant, ok bool) {
	s := newSecret(token)
	k.mu.Lock()
	defer k.mu.Unlock()
	held, ok := k.tokens[s]
	return held.grant, ok
}

// replace installs tokens, and invalidates the grants of each token that is removed or loses a right.
func (k *keyring) replace(tokens Tokens) (change api.TokenChange) {
	k.mu.Lock()
	defer k.mu.Unlock()
	before := k.tokens
	k.tokens = make(map[secret]heldToken, len(tokens))
	for s, now := range tokens {
		held, isKnown := before[s]
		switch {
		case !isKnown:
			change.Added++
			held = newHeldToken()
		case now.CheckCovers(held.rights) != nil:
			change.Narrowed++
			held.invalidate()
			held = newHeldToken()
		case held.rights.CheckCovers(now) != nil:
			change.Widened++
		default:
			change.Unchanged++
		}
		held.rights = now
		k.tokens[s] = held
		delete(before, s)
	}
	for _, held := range before {
		change.Removed++
		held.invalidate()
	}
	return change
}

// withoutGains returns tokens, reduced to the rights that k already grants. It omits a token that would both gain and
// lose rights.
func (k *keyring) withoutGains(tokens Tokens) Tokens {
	k.mu.Lock()
	defer k.mu.Unlock()
	kept := make(Tokens)
	for s, now := range tokens {
		switch held, isKnown := k.tokens[s]; {
		case !isKnown:
		case now.CheckCovers(held.rights) == nil:
			kept[s] = held.rights
		case held.rights.CheckCovers(now) == nil:
			kept[s] = now
		}
	}
	return kept
}

func newHeldToken() (held heldToken) {
	held.validity, held.invalidate = context.WithCancel(context.Background())
	return held
}

// ReplaceTokens replaces the valid tokens, and closes the streams, websockets and tickets of each token that has lost
// a right. Other calls in progress may finish.
func (g *HTTPServer) ReplaceTokens(tokens Tokens) api.TokenChange { return g.keyring.replace(tokens) }

// RestrictTokens is like ReplaceTokens, but adds no token and no right. It is for the valid lines of an invalid file,
// which may grant too much: a misplaced line break separates a token from its scope.
func (g *HTTPServer) RestrictTokens(tokens Tokens) api.TokenChange {
	return g.keyring.replace(g.keyring.withoutGains(tokens))
}

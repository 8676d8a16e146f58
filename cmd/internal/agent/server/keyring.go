package server

import (
	"context"
	"sync"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
)

// grant is what a token or ticket gives its holder.
type grant struct {
	rights   rights.Rights
	validity context.Context // ends when the token is removed or narrowed
}

// keyring has the tokens in force. They are looked up by their hash, so the timing reveals nothing about them.
type keyring struct {
	mu     sync.Mutex
	tokens map[secret]heldToken
}

type heldToken struct {
	grant
	invalidate context.CancelFunc // ends the term
}

func (k *keyring) find(token string) (_ grant, ok bool) {
	s := newSecret(token)
	k.mu.Lock()
	defer k.mu.Unlock()
	held, ok := k.tokens[s]
	return held.grant, ok
}

// replace puts tokens in force. A token that keeps all its rights keeps its term.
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

func newHeldToken() (held heldToken) {
	held.validity, held.invalidate = context.WithCancel(context.Background())
	return held
}

// ReplaceTokens puts tokens in force, and ends the streams, websockets and tickets of each token that has lost a right.
// Its other calls that are under way may finish.
func (g *HTTPServer) ReplaceTokens(tokens Tokens) api.TokenChange { return g.keyring.replace(tokens) }

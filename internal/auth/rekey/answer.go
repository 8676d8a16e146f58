package rekey

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// These are the operations of a keyCall.
const (
	opList   = "list"
	opFetch  = "fetch" // like list, but returns the secret keys, which any certified node can get anyway
	opAdd    = "add"
	opUse    = "use"
	opRemove = "remove"
)

type keyCall struct {
	Op  string `json:"op"`
	ID  string `json:"id,omitempty"`  // for use and remove
	Key []byte `json:"key,omitempty"` // for add

	// Since is the time at which the key becomes primary, in Unix milliseconds. It is set only for opUse, and is the
	// same for all nodes.
	Since int64 `json:"since,omitempty"`
}

// A version is a key together with the time at which it became primary.
type version struct {
	Key   []byte `json:"key"`
	Since int64  `json:"since"`
}

// An answer is the body of the reply to a keyCall.
type answer struct {
	IDs  []string `json:"ids"`
	Keys [][]byte `json:"keys,omitempty"` // for fetch; in the same order as IDs

	Since int64    `json:"since,omitempty"` // when the first key became primary
	Next  *version `json:"next,omitempty"`  // for fetch; a newer key that the node will adopt if others do

	// Age is the node's uptime in milliseconds. If keys were never rotated, the oldest node's key wins a tie.
	Age int64 `json:"age,omitempty"`

	Revoked RevocationList `json:"revoked,omitzero"` // zero without an identity

	from string
}

// validID reports whether id is eight hexadecimal digits, and thus safe to log and print.
func validID(id string) bool { return len(id) == 8 && strings.Trim(id, "0123456789abcdef") == "" }

func (a *answer) hasIDs() bool {
	return len(a.IDs) > 0 && len(a.IDs) <= maxKeys && !slices.ContainsFunc(a.IDs, func(id string) bool { return !validID(id) })
}

func (a *answer) hasKeys() bool {
	wrong := func(key []byte) bool { return len(key) != 16 && len(key) != 24 && len(key) != 32 }
	return len(a.Keys) > 0 && len(a.Keys) <= maxKeys && !slices.ContainsFunc(a.Keys, wrong) && (a.Next == nil || !wrong(a.Next.Key))
}

func (k *Keys) serve(ctx context.Context, from string, body []byte) ([]byte, error) {
	// Reload the revocation list, so that recently revoked nodes do not get the new key: a rotation queries all nodes
	// before it creates the key. If the reload fails, the node keeps its previous identity and reports the error
	// elsewhere.
	_ = k.dir.ReloadIdentity()
	var c keyCall
	if err := decode(body, &c); err != nil {
		return nil, fmt.Errorf("invalid key request: %w", err)
	}
	if c.Op != opList && c.Op != opFetch && !k.mail.Allows(ctx, "request", protocol.TopicKeys) {
		return nil, forbidden{}
	}
	if err := k.confirm(ctx, from, c); err != nil {
		return nil, err
	}
	a, err := k.apply(c)
	if err != nil {
		return nil, err
	}
	return json.Marshal(a)
}

func decode(body []byte, v any) error {
	if err := jsonlimit.Check(body); err != nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// forbidden is an error with a status that the sender receives as unicast.ErrForbidden.
type forbidden struct{}

// Error returns only the detail, because the sender prefixes the text of unicast.ErrForbidden.
func (forbidden) Error() string {
	return "changing keys requires the right to send a request on " + protocol.TopicKeys
}

func (forbidden) ReplyStatus() wirefmt.Status { return wirefmt.StatusForbidden }

func (k *Keys) apply(c keyCall) (a answer, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	secrets := k.ring.Secrets() // read before hasCharter, so that a charter's key is never returned
	if c.Op != opList && k.hasCharter() {
		return a, errCharter
	}
	switch c.Op {
	case opList:
	case opFetch:
		a.Keys, a.Next = secrets, k.next
	case opAdd:
		_, err = k.ring.Add(c.Key)
	case opUse:
		since, requested := k.ring.Since(), timeOf(plausible(c.Since))
		switch {
		case requested.After(since):
			since = requested
		case !requested.IsZero() && k.ring.IDs()[0] == c.ID: // already adopted from a node that got this request earlier
		default: // ensure that since increases, regardless of the clocks
			since = since.Add(time.Millisecond)
			if now := time.Now(); now.After(since) {
				since = now
			}
		}
		if err = k.ring.Use(c.ID, since); err == nil {
			k.next = nil
		}
	case opRemove:
		err = k.ring.Remove(c.ID)
	default:
		err = fmt.Errorf("unknown key operation %.20q; check the versions of both nodes", c.Op)
	}
	a.IDs, a.Age = k.ring.IDs(), 1+int64(time.Since(k.opened)/time.Millisecond) // at least 1, to outrank nodes whose age is ignored
	a.Revoked.Entries, a.Revoked.Digest = k.dir.Revocations()
	if since := k.ring.Since(); !since.IsZero() {
		a.Since = since.UnixMilli()
	}
	if c.Op == opList && k.next != nil { // the next rotation must also be later than the pending key
		a.Since = max(a.Since, k.next.Since)
	}
	return a, err
}

package rekey

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
)

// What a node can be asked to do.
const (
	opList   = "list"
	opFetch  = "fetch" // list, with the keys themselves: whoever has a certificate has them anyway
	opAdd    = "add"
	opUse    = "use"
	opRemove = "remove"
)

// keyCall is the body of a request.
type keyCall struct {
	Op  string `json:"op"`
	ID  string `json:"id,omitempty"`  // of use and remove
	Key []byte `json:"key,omitempty"` // of add

	// Since is for use: the same time for all nodes, in milliseconds of Unix time.
	Since int64 `json:"since,omitempty"`
}

// version is a key and since when the cluster uses it.
type version struct {
	Key   []byte `json:"key"`
	Since int64  `json:"since"`
}

// answer is that of its reply.
type answer struct {
	IDs  []string `json:"ids"`
	Keys [][]byte `json:"keys,omitempty"` // of fetch, in the same order

	Since int64    `json:"since,omitempty"` // of the first one
	Next  *version `json:"next,omitempty"`  // of fetch: a later one, which the node will use when others do

	// Milliseconds that the node has been there: of two whose keys were never replaced the older one is believed.
	Age int64 `json:"age,omitempty"`

	Revoked RevocationList `json:"revoked,omitzero"` // earlier releases omit it

	from string
}

// validID reports whether id is eight hexadecimal digits. IDs end up in logs and on terminals.
func validID(id string) bool { return len(id) == 8 && strings.Trim(id, "0123456789abcdef") == "" }

// hasIDs reports whether the answer lists a possible ring.
func (a *answer) hasIDs() bool {
	return len(a.IDs) > 0 && len(a.IDs) <= maxKeys && !slices.ContainsFunc(a.IDs, func(id string) bool { return !validID(id) })
}

// hasKeys reports whether there are keys, and all can be some.
func (a *answer) hasKeys() bool {
	wrong := func(key []byte) bool { return len(key) != 16 && len(key) != 24 && len(key) != 32 }
	return len(a.Keys) > 0 && len(a.Keys) <= maxKeys && !slices.ContainsFunc(a.Keys, wrong) && (a.Next == nil || !wrong(a.Next.Key))
}

// serve is a unicast.ReservedFunc.
func (k *Keys) serve(ctx context.Context, from string, body []byte) ([]byte, error) {
	// All nodes are asked for their keys before there is a new one, so who was revoked a moment ago will not get it
	// from here. If the files are at fault, the node goes on with what it knew, and says so itself.
	_ = k.dir.ReloadIdentity()
	var c keyCall
	if err := decode(body, &c); err != nil {
		return nil, fmt.Errorf("invalid key request: %w", err)
	}
	if c.Op != opList && c.Op != opFetch && !k.mayChange(ctx) {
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

// mayChange reports whether the policy lets the caller change keys.
func (k *Keys) mayChange(ctx context.Context) bool {
	return k.mail.Allows(ctx, "request", Topic) && access.Receiver{Identity: k.identity}.Allows(ctx, "request", Topic)
}

// decode reads what another node wrote.
func decode(body []byte, v any) error {
	if err := jsonlimit.Check(body); err != nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// forbidden is answered as such, so that the sender gets unicast.ErrForbidden.
type forbidden struct{}

// Error is only the detail: the sender puts the words of unicast.ErrForbidden in front.
func (forbidden) Error() string {
	return "changing keys requires the right to send a request on " + Topic
}

func (forbidden) ReplyStatus() codec.Status { return codec.StatusForbidden }

// apply does it with the ring of this node.
func (k *Keys) apply(c keyCall) (a answer, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	secrets := k.ring.Secrets() // first: the ring gets the key of a charter only after the node has that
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
		case !requested.IsZero() && k.ring.IDs()[0] == c.ID: // this node took it over from one that was told before
		default: // later than the one before, whatever the clocks say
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
	a.IDs, a.Age = k.ring.IDs(), 1+int64(time.Since(k.opened)/time.Millisecond) // 0 is the age of who is not believed
	if k.deps.revocations != nil {
		a.Revoked.Entries, a.Revoked.Digest = k.deps.revocations.Revocations()
	} else if k.identity != nil {
		a.Revoked.Entries, a.Revoked.Digest = k.identity.Revocations()
	}
	if since := k.ring.Since(); !since.IsZero() {
		a.Since = since.UnixMilli()
	}
	if c.Op == opList && k.next != nil { // the next key has to be later than that, too
		a.Since = max(a.Since, k.next.Since)
	}
	return a, err
}

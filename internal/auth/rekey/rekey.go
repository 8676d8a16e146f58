package rekey

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
)

// service is the service that a node's Messenger advertises for requests.
const service = "unicast-rep"

const keySize = 32

const withdrawTimeout = 10 * time.Second

const maxConcurrent = 32

// Directory lists the live members. Package cluster documents the methods.
type Directory interface {
	Name() string                               // this node's name
	Recipients(service string) map[string]bool  // the other live members, and whether each offers service
	ReloadIdentity() error                      // afterward, revoked nodes are no longer recipients
	AllowsMember(name, kind, topic string) bool // evaluates this node's policy
	ForeignPackets() uint64                     // gossip packets that no key could decrypt
	Identity() *identity.Identity
	IsLeaf(name string) bool
	Revocations() (entries int, digest string)
	GroupsChanged() <-chan struct{}
}

// Mail is the transport for key requests. Package unicast documents the methods.
type Mail interface {
	Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error
	RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error)
	Allows(ctx context.Context, kind, topic string) bool // evaluates this node's policy
}

// Keys changes the keyrings of all nodes, answers their key requests, and catches up on changes that its node
// missed. It is safe for concurrent use.
//
// In a cluster created by "parley init" or converted by "parley ca adopt", the CA sets the key. In such a
// cluster, List works, CatchUp does nothing, and all changes fail.
type Keys struct {
	dir  Directory
	mail Mail
	ring *cluster.Keyring
	log  *slog.Logger

	opened time.Time
	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc

	starting sync.Mutex     // prevents additions to running after ctx is cancelled
	running  sync.WaitGroup // tracks catchUpLoop and background withdrawals

	mu   sync.Mutex // held while the ring is changed
	next *version   // the key that this node will adopt if enough other nodes agree

	unshared []string // IDs of the keys that no witness had at the last check
}

// Open starts answering key requests and catching up in the background, until Close is called.
func Open(dir Directory, mail Mail, ring *cluster.Keyring, log *slog.Logger) (*Keys, error) {
	k := &Keys{dir: dir, mail: mail, ring: ring, log: log, opened: time.Now()}
	if err := mail.Reserve(protocol.TopicKeys, k.serve); err != nil {
		return nil, fmt.Errorf("rekey: %w", err)
	}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	k.running.Go(k.catchUpLoop)
	return k, nil
}

// Close stops answering requests and stops the background work. It may be called more than once.
func (k *Keys) Close() error {
	k.starting.Lock()
	k.cancel()
	k.starting.Unlock()
	k.running.Wait()
	return k.mail.Reserve(protocol.TopicKeys, nil)
}

// Report holds the responses of the live nodes, keyed by node name.
type Report map[string]Node

// Node is one node's response in a Report.
type Node struct {
	IDs []string // the node's key IDs, eight hexadecimal digits each; the first is the primary key
	Err error    // why the request failed on the node; IDs may then be empty

	Revoked RevocationList // the revocation list in effect on the node

	since int64
}

// Failed returns the sorted names of the nodes with an error.
func (r Report) Failed() []string {
	return r.namesWhere(func(n Node) bool { return n.Err != nil })
}

func (r Report) namesWhere(is func(Node) bool) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(r)) {
		if is(r[name]) {
			names = append(names, name)
		}
	}
	return names
}

// ErrUnknownKey means that no node has the given key.
var ErrUnknownKey = errors.New("no node has such a key")

// LockoutError reports that a step was rejected because it could lock live nodes out of gossip.
type LockoutError struct {
	Nodes []string // the nodes at risk, sorted
	Why   string   // the reason, as a phrase that follows the node names
}

// Error returns the node names and the reason.
func (e *LockoutError) Error() string { return strings.Join(e.Nodes, ", ") + " " + e.Why }

// List returns the key IDs of all live nodes.
func (k *Keys) List(ctx context.Context) Report { return k.callAll(ctx, keyCall{Op: opList}) }

// Add installs key on all live nodes and returns its ID. If key is nil, Add generates one. The report shows
// which nodes failed. If this node cannot read its revocation list, no node receives the key.
func (k *Keys) Add(ctx context.Context, key []byte) (id string, r Report, err error) {
	if k.hasCharter() {
		return "", nil, errCharter
	}
	if err = k.dir.ReloadIdentity(); err != nil {
		return "", nil, err
	}
	if key == nil {
		key = make([]byte, keySize)
		_, _ = rand.Read(key) // never fails
	}
	k.mu.Lock() // needed because apply reads the keys and their IDs in two steps
	id, err = k.ring.Add(key)
	k.mu.Unlock()
	if err != nil {
		return "", nil, err
	}
	return id, k.callAll(ctx, keyCall{Op: opAdd, Key: key}), nil
}

// Use makes a key the primary key on all live nodes.
//
// Errors: ErrUnknownKey; *LockoutError if a node lacks the key or does not respond.
func (k *Keys) Use(ctx context.Context, id string) (Report, error) {
	if k.hasCharter() {
		return nil, errCharter
	}
	now := k.List(ctx)
	if silent := now.Failed(); len(silent) > 0 {
		return now, &LockoutError{silent, "did not respond to the key request"}
	}
	switch without := now.namesWhere(func(n Node) bool { return !slices.Contains(n.IDs, id) }); len(without) {
	case 0:
	case len(now):
		return now, fmt.Errorf("%w: %s", ErrUnknownKey, id)
	default:
		return now, &LockoutError{without, "would be locked out, lacking key " + id}
	}
	since := time.Now().UnixMilli()
	for _, n := range now {
		since = max(since, plausible(n.since)+1)
	}
	return k.callAll(ctx, keyCall{Op: opUse, ID: id, Since: since}), nil
}

// Remove deletes a key from all live nodes.
//
// Errors: *LockoutError if the key is a node's primary key, or a node does not respond.
func (k *Keys) Remove(ctx context.Context, id string) (Report, error) {
	if k.hasCharter() {
		return nil, errCharter
	}
	now := k.List(ctx)
	if silent := now.Failed(); len(silent) > 0 {
		return now, &LockoutError{silent, "did not respond to the key request"}
	}
	if users := now.namesWhere(func(n Node) bool { return len(n.IDs) > 0 && n.IDs[0] == id }); len(users) > 0 {
		return now, &LockoutError{users, "would be locked out: key " + id + " is in use there"}
	}
	return k.callAll(ctx, keyCall{Op: opRemove, ID: id}), nil
}

// Rotate replaces all keys with a new one and returns its ID. If a keyring is full, its unused keys are
// removed first.
//
// If the nodes' revocation lists differ, Rotate changes nothing and returns a *RevocationError. Nodes that do
// not report a list do not prevent the rotation; [Report.Revocations] lists them.
//
// After an error, the cluster keeps working and Rotate can be retried. If no node was told to use the new key, id is
// empty and the key is withdrawn, in the background if ctx is already done. A node that fails to remove an old key
// appears in [Report.Failed], even if err is nil.
func (k *Keys) Rotate(ctx context.Context) (id string, r Report, err error) {
	if k.hasCharter() {
		return "", nil, errCharter
	}
	// Change nothing unless every live node responds.
	now := k.List(ctx)
	if silent := now.Failed(); len(silent) > 0 {
		return "", now, &LockoutError{silent, "did not respond to the key request"}
	}
	if lists := now.Revocations(); len(lists.Differing) > 0 {
		return "", now, &RevocationError{lists}
	}
	if r, err := k.removeUnusedKeys(ctx, now); err != nil {
		return "", r, err
	}
	id, r, err = k.Add(ctx, nil)
	if err != nil {
		return "", now, err
	}
	if without := r.Failed(); len(without) > 0 {
		k.withdraw(ctx, id)
		return "", r, &LockoutError{without, "did not accept the new key"}
	}
	if r, err = k.Use(ctx, id); err != nil { // no node has been told to use the new key
		k.withdraw(ctx, id)
		return "", r, err
	}
	if others := r.Failed(); len(others) > 0 {
		return id, r, &LockoutError{others, "did not start using the new key, so the old key was kept"}
	}
	old := map[string]bool{}
	for _, n := range r {
		for _, other := range n.IDs {
			if other != id {
				old[other] = true
			}
		}
	}
	for _, other := range slices.Sorted(maps.Keys(old)) {
		before := r
		if r, err = k.Remove(ctx, other); err != nil {
			return id, r, err
		}
		for name, n := range r { // keep the errors from earlier removals
			if n.Err = cmp.Or(n.Err, before[name].Err); n.Err != nil {
				r[name] = n
			}
		}
	}
	return id, r, nil
}

// removeUnusedKeys frees space in full keyrings, by removing the unused keys that unfinished rotations leave behind.
func (k *Keys) removeUnusedKeys(ctx context.Context, rings Report) (Report, error) {
	unused := make(map[string]bool)
	for _, name := range rings.namesWhere(func(n Node) bool { return len(n.IDs) >= maxKeys }) {
		for _, id := range rings[name].IDs {
			unused[id] = true
		}
	}
	for _, n := range rings {
		delete(unused, n.IDs[0])
	}
	for id := range unused {
		if r, err := k.Remove(ctx, id); err != nil {
			return r, err
		}
	}
	return nil, nil
}

// withdraw removes a key that no node uses yet from all nodes that respond. If ctx is done first, it returns and
// finishes in the background.
func (k *Keys) withdraw(ctx context.Context, id string) {
	own, done := context.WithTimeout(k.ctx, withdrawTimeout)
	k.starting.Lock()
	if own.Err() != nil {
		done()
	} else {
		k.running.Go(func() {
			defer done()
			if kept := k.callAll(own, keyCall{Op: opRemove, ID: id}).Failed(); len(kept) > 0 {
				k.log.Warn("nodes may keep the unused key of a failed rotation; the next rotation removes it", "key", id, "nodes", kept)
			}
		})
	}
	k.starting.Unlock()
	select {
	case <-own.Done():
	case <-ctx.Done():
	}
}

// callAll performs c on all live nodes, including this one. It first reloads the identity so that newly revoked nodes
// are excluded, and contacts no node if that fails.
func (k *Keys) callAll(ctx context.Context, c keyCall) Report {
	if err := k.dir.ReloadIdentity(); err != nil {
		return Report{k.dir.Name(): {IDs: k.ring.IDs(), Err: err}}
	}
	r := Report{}
	var (
		mu    sync.Mutex
		wg    sync.WaitGroup
		slots = make(chan struct{}, maxConcurrent)
	)
	note := func(name string, n Node) {
		mu.Lock()
		defer mu.Unlock()
		r[name] = n
	}
	for name, hasMessenger := range k.dir.Recipients(service) {
		if !hasMessenger {
			note(name, Node{Err: errors.New("the node has no Messenger")})
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			a, err := k.ask(ctx, name, c)
			note(name, Node{IDs: a.IDs, Err: err, Revoked: a.Revoked, since: a.Since})
		})
	}
	a, err := k.apply(c)
	wg.Wait()
	if len(r.Failed()) > 0 {
		// Ignore errors from nodes that are no longer members.
		now := k.dir.Recipients(service)
		maps.DeleteFunc(r, func(name string, n Node) bool { _, there := now[name]; return n.Err != nil && !there })
	}
	r[k.dir.Name()] = Node{IDs: a.IDs, Err: err, Revoked: a.Revoked, since: a.Since}
	return r
}

func (k *Keys) ask(ctx context.Context, node string, c keyCall) (a answer, err error) {
	body, err := json.Marshal(c)
	if err != nil {
		return a, err
	}
	reply, err := k.mail.RequestReserved(ctx, node, protocol.TopicKeys, body)
	if err != nil {
		return a, err
	}
	if err := decode(reply, &a); err != nil || !a.hasIDs() || c.Op == opFetch && !a.hasKeys() {
		return answer{}, errors.New("the node's response is invalid; check its version")
	}
	return a, nil
}

var errCharter = errors.New(`the CA manages this cluster's gossip key; to rotate it, run "parley ca revoke" without a name`)

// hasCharter reports whether the gossip key is distributed with the CA's charter. Keys can then only be listed,
// because no node may receive the key without the revocations that accompany it.
func (k *Keys) hasCharter() bool {
	id := k.dir.Identity()
	return id != nil && friend.Of(id).Charter.State().Exists()
}

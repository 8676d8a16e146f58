package rekey_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/test/tools/fakenode"
)

// world is a fake cluster whose nodes call each other's request handlers directly.
type world struct {
	mu    sync.Mutex
	nodes map[string]*node

	revoked string // the node listed in every node's revocation file; takes effect at ReloadIdentity
}

type node struct {
	fakenode.Base
	*world
	name         string
	ring         *cluster.Keyring
	keys         *rekey.Keys
	handler      func(context.Context, string, []byte) ([]byte, error)
	unresponsive bool // listed as alive, but fails every request
	gone         bool
	noMessenger  bool // listed as alive, but has no Messenger yet

	staleView bool // still lists nodes that are gone, until a request to one of them fails
	isolated  bool // sees no other members, as before it has joined

	foreign uint64 // number of packets that the node could not decrypt

	fetched int // number of fetch requests sent to the node

	deniesAll bool // the node's policy denies every request

	rejectedPeer string // the revoked node, as of the last successful ReloadIdentity
	reloadErr    error  // the error that ReloadIdentity returns
}

func initialKey() []byte { return bytes.Repeat([]byte{1}, 32) }

// newWorld returns a fake cluster whose nodes all have initialKey. Under synctest, the nodes catch up automatically
// only while the test sleeps.
func newWorld(t testing.TB, names ...string) *world {
	t.Helper()
	w := &world{nodes: make(map[string]*node)}
	w.add(t, names...)
	return w
}

func (w *world) add(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		ring, err := cluster.NewKeyring(initialKey())
		if err != nil {
			t.Fatal(err)
		}
		n := &node{world: w, name: name, ring: ring}
		if n.keys, err = rekey.Open(n, n, ring, slog.New(slog.DiscardHandler)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.keys.Close() })
		w.set(func() { w.nodes[name] = n })
	}
}

func (n *node) Name() string { return n.name }

// GroupsChanged reports a change at once, because the fake cluster changes without notice.
func (*node) GroupsChanged() <-chan struct{} {
	changed := make(chan struct{})
	close(changed)
	return changed
}

func (n *node) Recipients(string) map[string]bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := make(map[string]bool)
	if n.isolated {
		return out
	}
	for name, other := range n.nodes {
		if other != n && (!other.gone || n.staleView) && name != n.rejectedPeer {
			out[name] = !other.noMessenger
		}
	}
	return out
}

func (n *node) IsLeaf(name string) bool { return strings.HasPrefix(name, "leaf") }

func (n *node) ReloadIdentity() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.reloadErr == nil {
		n.rejectedPeer = n.revoked
	}
	return n.reloadErr
}

func (n *node) AllowsMember(name, _, _ string) bool { return name != "" && !n.isDenyingAll() }

func (n *node) ForeignPackets() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.foreign
}

func (n *node) Reserve(_ string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handler = fn
	return nil
}

func (n *node) Allows(context.Context, string, string) bool { return !n.isDenyingAll() }

func (n *node) isDenyingAll() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.deniesAll
}

var errNoResponse = errors.New("no answer")

func (n *node) RequestReserved(ctx context.Context, to, _ string, body []byte) ([]byte, error) {
	n.mu.Lock()
	other := n.nodes[to]
	fn, mute := other.handler, other.unresponsive || other.gone
	if bytes.Contains(body, []byte(`"fetch"`)) {
		other.fetched++
	}
	if other.gone {
		n.staleView = false
	}
	n.mu.Unlock()
	if mute || fn == nil {
		return nil, errNoResponse
	}
	return fn(ctx, n.name, body)
}

func (w *world) set(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) want(t *testing.T, ids []string, names ...string) {
	t.Helper()
	for _, name := range names {
		if got := w.nodes[name].ring.IDs(); !slices.Equal(got, ids) {
			t.Errorf("%s has keys %v, want %v", name, got, ids)
		}
	}
}

func TestRotate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		id, r, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil || len(r) != 3 || len(r.Failed()) > 0 || id == cluster.KeyID(initialKey()) {
			t.Fatalf("Rotate = %s, %v, %v; want a new key on 3 nodes", id, r, err)
		}
		w.want(t, []string{id}, "a", "b", "c")
	})
}

// Node c has left, but b still lists it as a member.
func TestRotateWhileNodeLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		w.set(func() { w.nodes["b"].staleView, w.nodes["c"].gone = true, true })
		id, r, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil || len(r) != 2 {
			t.Fatalf("got report %v, %v; want 2 nodes and no error", r, err)
		}
		w.want(t, []string{id}, "a", "b")
	})
}

// A node that was just revoked must not receive the new key, and must not block the rotation.
func TestRotateExcludesRevokedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		w.set(func() { w.revoked = "c" })
		id, r, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil || len(r) != 2 {
			t.Fatalf("got report %v, %v; want 2 nodes and no error", r, err)
		}
		w.want(t, []string{id}, "a", "b")
		w.want(t, []string{cluster.KeyID(initialKey())}, "c")
		if w.nodes["b"].rejectedPeer != "c" {
			t.Error("b did not reload its identity when it handled the request")
		}
	})
}

// A node that cannot read its revocation list must not distribute a new key.
func TestNoNewKeyWhileReloadFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b")
		broken := errors.New("the file is truncated")
		w.set(func() { w.nodes["a"].reloadErr = broken })
		a := w.nodes["a"].keys
		if id, r, err := a.Rotate(t.Context()); err == nil || !errors.Is(r["a"].Err, broken) {
			t.Errorf("Rotate = %q, %v, %v; want an error, and the reload error in a's report", id, r, err)
		}
		if id, _, err := a.Add(t.Context(), nil); !errors.Is(err, broken) {
			t.Errorf("Add = %q, %v; want the reload error", id, err)
		}
		w.want(t, []string{cluster.KeyID(initialKey())}, "a", "b")
	})
}

// When the steps of a rotation are run individually, any step that would lock out a node must be rejected.
func TestStepsThatWouldLockOutANodeAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		a, old := w.nodes["a"].keys, cluster.KeyID(initialKey())
		id, _, err := a.Add(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		w.want(t, []string{old, id}, "a", "b", "c")
		if err := w.nodes["b"].ring.Remove(id); err != nil {
			t.Fatal(err)
		}
		lockout := func(step string, err error, nodes ...string) {
			t.Helper()
			if e, ok := errors.AsType[*rekey.LockoutError](err); !ok || !slices.Equal(e.Nodes, nodes) {
				t.Errorf("%s: got %v, want a LockoutError for %v", step, err, nodes)
			}
		}
		_, err = a.Use(t.Context(), id)
		lockout("Use of a key that b lacks", err, "b")
		_, err = a.Remove(t.Context(), old)
		lockout("Remove of the primary key", err, "a", "b", "c")
		if _, err := a.Use(t.Context(), "12345678"); !errors.Is(err, rekey.ErrUnknownKey) {
			t.Errorf("Use of an unknown key: got %v, want ErrUnknownKey", err)
		}
		w.want(t, []string{old, id}, "a", "c")
	})
}

func TestUnresponsiveNodeIsNotLockedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		w.set(func() { w.nodes["b"].unresponsive = true })
		_, r, err := w.nodes["a"].keys.Rotate(t.Context())
		if e, ok := errors.AsType[*rekey.LockoutError](err); !ok || !slices.Equal(e.Nodes, []string{"b"}) || !errors.Is(r["b"].Err, errNoResponse) {
			t.Errorf("got report %v, %v; want a LockoutError for b", r, err)
		}
		w.want(t, []string{cluster.KeyID(initialKey())}, "a", "b", "c")
	})
}

// List reports the nodes without a Messenger as failed while it queries the others concurrently. The test repeats the
// call to expose data races on the report.
func TestListReportsNodesWithoutMessenger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "d", "e", "f")
		w.set(func() {
			w.nodes["b"].noMessenger, w.nodes["c"].noMessenger, w.nodes["d"].noMessenger = true, true, true
		})
		for range 100 {
			if r := w.nodes["a"].keys.List(t.Context()); len(r) != 6 || !slices.Equal(r.Failed(), []string{"b", "c", "d"}) {
				t.Fatalf("got report %v, want 6 nodes with b, c and d failed", r)
			}
		}
	})
}

// If one node's policy denies key changes, the rotation fails and all nodes keep the old key.
func TestRotateFailsIfPolicyDeniesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		w.set(func() { w.nodes["b"].deniesAll = true })
		if _, _, err := w.nodes["a"].keys.Rotate(t.Context()); err == nil || !strings.Contains(err.Error(), "b did not accept") {
			t.Errorf("Rotate: got %v, want an error that b did not accept the key", err)
		}
		w.want(t, []string{cluster.KeyID(initialKey())}, "a", "b", "c")
	})
}

// The malicious node c tries to lock out b. It must not be able to make b use a key that no other node has, make b
// remove the key that all nodes use, or keep b from catching up after a rotation.
func TestMaliciousNodeCannotLockOutAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "d")
		old, c := cluster.KeyID(initialKey()), w.nodes["c"]
		request := func(op, id string, key []byte) error {
			body, err := json.Marshal(map[string]any{"op": op, "id": id, "key": key})
			if err != nil {
				t.Fatal(err)
			}
			_, err = c.RequestReserved(t.Context(), "b", "", body)
			return err
		}
		unknown := bytes.Repeat([]byte{9}, 32)
		if err := request("add", "", unknown); err != nil {
			t.Fatal(err)
		}
		if err := request("use", cluster.KeyID(unknown), nil); err == nil || !strings.Contains(err.Error(), "of 2 other nodes, only 0 have that") {
			t.Errorf("use of a key that no other node has: got %v, want a rejection", err)
		}
		if err := request("remove", old, nil); err == nil {
			t.Error("b removed the key that all nodes use")
		}
		w.want(t, []string{old, cluster.KeyID(unknown)}, "b")

		w.set(func() { w.nodes["b"].gone = true })
		id, _, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["b"].gone = false })
		_, _ = request("add", "", bytes.Repeat([]byte{8}, 32)), request("nonsense", "", nil)
		if _, err := w.nodes["b"].keys.CatchUp(t.Context()); err != nil { // b may already have caught up automatically
			t.Error(err)
		}
		w.want(t, []string{id}, "a", "b", "c", "d")
	})
}

func TestCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		w.set(func() { w.nodes["c"].gone = true })
		var id string
		for range 10 { // more rotations than a keyring has slots
			var err error
			if id, _, err = w.nodes["a"].keys.Rotate(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		w.set(func() { w.nodes["c"].gone = false })
		if changed, err := w.nodes["c"].keys.CatchUp(t.Context()); !changed || err != nil {
			t.Fatal(changed, err)
		}
		w.want(t, []string{id}, "c") // c has also discarded its old key
		if changed, err := w.nodes["c"].keys.CatchUp(t.Context()); changed || err != nil {
			t.Error(changed, err)
		}
		if _, _, err := w.nodes["b"].keys.Rotate(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A node that returns with an old key must adopt the new key soon after its peers start to respond, even if they are
// unresponsive at first.
func TestAutomaticCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		a, b, c := w.nodes["a"], w.nodes["b"], w.nodes["c"]
		old, id := cluster.KeyID(initialKey()), ""
		for _, late := range []time.Duration{0, time.Second, 10 * time.Second} {
			var err error
			w.set(func() { c.gone, c.isolated = true, true })
			if id, _, err = a.keys.Rotate(t.Context()); err != nil {
				t.Fatal(err)
			}
			w.set(func() { c.foreign++ })
			time.Sleep(10 * time.Second)
			w.want(t, []string{old}, "c")

			w.set(func() { c.gone, c.isolated, a.noMessenger, b.unresponsive = false, false, true, true })
			time.Sleep(late)
			w.set(func() { a.noMessenger, b.unresponsive = false, false })
			time.Sleep(time.Second + 2*late)
			w.want(t, []string{id}, "a", "b", "c")
			old = id
		}
	})
}

// The added key makes c query its peers, find nothing new, and delay its next query by a minute. If c is then
// partitioned and misses a rotation, it must catch up on rejoining without waiting for that delay.
func TestRejoinResetsCatchUpDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		a, c := w.nodes["a"], w.nodes["c"]
		if _, _, err := a.keys.Add(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		w.set(func() { c.gone, c.isolated = true, true })
		id, _, err := a.keys.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		w.set(func() { c.gone, c.isolated = false, false })
		time.Sleep(time.Second)
		w.want(t, []string{id}, "a", "b", "c")
	})
}

// A node that reports false keys must not keep another node from catching up, or add keys to that node's keyring.
func TestCatchUpWithLiar(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		junk := bytes.Repeat([]byte{9}, 32)
		for what, lie := range map[string]func(real []byte) [][]byte{
			"a different key with the same ID": func([]byte) [][]byte { return [][]byte{junk} },
			"an extra key":                     func(real []byte) [][]byte { return [][]byte{real, junk} },
		} {
			w := newWorld(t, "a", "b", "c", "liar")
			w.set(func() { w.nodes["c"].gone = true })
			id, _, err := w.nodes["a"].keys.Rotate(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			keys := lie(w.nodes["a"].ring.Secrets()[0])
			_ = w.nodes["liar"].Reserve("", func(context.Context, string, []byte) ([]byte, error) {
				return json.Marshal(map[string]any{"ids": []string{id}, "keys": keys, "age": 1 << 40})
			})
			w.set(func() { w.nodes["c"].gone = false })
			if changed, err := w.nodes["c"].keys.CatchUp(t.Context()); !changed || err != nil {
				t.Errorf("%s: CatchUp = %v, %v; want true, nil", what, changed, err)
			}
			w.want(t, []string{id}, "c")
		}
	})
}

// Node c has the new key, but was offline when the others made it primary. It can decrypt all of their gossip, but must
// still catch up and make the new key primary.
func TestCatchUpAfterMissingUseStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		id, err := w.nodes["c"].ring.Add(bytes.Repeat([]byte{2}, 32))
		if err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["c"].gone = true })
		if _, _, err := w.nodes["a"].keys.Add(t.Context(), bytes.Repeat([]byte{2}, 32)); err != nil {
			t.Fatal(err)
		}
		if _, err := w.nodes["a"].keys.Use(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["c"].gone = false })
		if _, err := w.nodes["c"].keys.CatchUp(t.Context()); err != nil { // c may already have caught up automatically
			t.Error(err)
		}
		w.want(t, []string{id, cluster.KeyID(initialKey())}, "a", "b", "c")
	})
}

// Node b adopts a key by catching up, and then receives the request to use that key. Both nodes must record the same
// time at which the key became primary.
func TestUseRequestAfterCatchUpKeepsTimestamp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b")
		a, b := w.nodes["a"], w.nodes["b"]
		id, _, err := a.keys.Add(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		use := fmt.Appendf(nil, `{"op":"use","id":%q,"since":%d}`, id, inMinutes(1))
		if _, err := b.RequestReserved(t.Context(), "a", protocol.TopicKeys, use); err != nil {
			t.Fatal(err)
		}
		if _, err := b.keys.CatchUp(t.Context()); err != nil { // b may already have caught up automatically
			t.Fatal(err)
		}
		if _, err := a.RequestReserved(t.Context(), "b", protocol.TopicKeys, use); err != nil {
			t.Fatal(err)
		}
		w.want(t, []string{id, cluster.KeyID(initialKey())}, "a", "b")
		if a, b := a.ring.Since(), b.ring.Since(); !a.Equal(b) {
			t.Errorf("got Since %v on a and %v on b, want equal times", a, b)
		}
	})
}

// A node that has switched to the new key must not revert just because the others have not switched yet.
func TestCatchUpDoesNotRevertToOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		id, _, err := w.nodes["a"].keys.Add(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.nodes["a"].RequestReserved(t.Context(), "b", protocol.TopicKeys, fmt.Appendf(nil, `{"op":"use","id":%q}`, id)); err != nil {
			t.Fatal(err)
		}
		if changed, err := w.nodes["b"].keys.CatchUp(t.Context()); changed || err != nil {
			t.Error(changed, err)
		}
		w.want(t, []string{id, cluster.KeyID(initialKey())}, "b")
	})
}

// A node that joins with an old key must adopt the current key, even if only one other node has it.
func TestJoiningNodeDoesNotRestoreOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a")
		ring := w.nodes["a"].ring
		id, err := ring.Add(bytes.Repeat([]byte{2}, 32))
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(ring.Use(id, time.Now()), ring.Remove(cluster.KeyID(initialKey()))); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Millisecond) // gives b a shorter uptime than a
		w.add(t, "b")
		for range 2 {
			for _, n := range w.nodes {
				if _, err := n.keys.CatchUp(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
		w.want(t, []string{id}, "a", "b")
	})
}

// An old key must not win even if most nodes have it. Those may be nodes that were offline, or new nodes that were
// issued the cluster's initial key.
func TestMajorityDoesNotRestoreOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, few := range []int{1, 2} {
			for _, many := range []int{1, 2, 3, 20} {
				names := []string{"a", "b"}[:few]
				w := newWorld(t, names...)
				id, _, err := w.nodes["a"].keys.Rotate(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				for i := range many {
					names = append(names, fmt.Sprint("old", i))
				}
				w.add(t, names[few:]...)
				for rounds := 0; slices.ContainsFunc(names, func(name string) bool { return w.nodes[name].ring.IDs()[0] != id }); rounds++ {
					if rounds == 50 {
						t.Fatalf("%d nodes with the old key and %d with the new key did not converge", many, few)
					}
					for _, name := range names {
						if _, err := w.nodes[name].keys.CatchUp(t.Context()); err != nil {
							t.Fatal(err)
						}
					}
					w.want(t, []string{id}, names[:few]...)
				}
			}
		}
	})
}

// A malicious node reports a newer key to node a only. The honest nodes must not split: they all adopt the key if their
// policy lets the malicious node change keys, and otherwise none of them does.
func TestKeyReportedToOneNodeDoesNotSplitCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, strict := range []bool{false, true} {
			w := newWorld(t, "a", "b", "c", "liar")
			truth, key := w.nodes["liar"].handler, bytes.Repeat([]byte{9}, 32)
			_ = w.nodes["liar"].Reserve("", func(ctx context.Context, from string, body []byte) ([]byte, error) {
				if from != "a" {
					return truth(ctx, from, body)
				}
				return json.Marshal(map[string]any{"ids": []string{"12345678"}, "keys": [][]byte{key}, "since": time.Now().UnixMilli()})
			})
			honest := []string{"a", "b", "c"}
			for _, name := range honest {
				w.set(func() { w.nodes[name].deniesAll = strict })
			}
			for range 10 {
				for _, name := range honest {
					if _, err := w.nodes[name].keys.CatchUp(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
			}
			if strict {
				w.want(t, []string{cluster.KeyID(initialKey())}, honest...)
			} else {
				w.want(t, []string{cluster.KeyID(key)}, honest...)
			}
		}
	})
}

// respondWith makes the node reply to every request with a, encoded as JSON.
func (n *node) respondWith(a map[string]any) {
	_ = n.Reserve("", func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(a) })
}

func (w *world) catchUp(t *testing.T, names ...string) {
	t.Helper()
	for range 10 {
		for _, name := range names {
			if _, err := w.nodes[name].keys.CatchUp(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func inMinutes(n time.Duration) int64 { return time.Now().Add(n * time.Minute).UnixMilli() }

// A key that a malicious node reported before it was revoked must not replace the key of a later rotation.
func TestRotationDiscardsKeyReportedByRevokedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "d", "e", "liar")
		honest := []string{"a", "b", "c", "d", "e"}
		w.nodes["liar"].respondWith(map[string]any{"ids": []string{"12345678"}, "keys": [][]byte{bytes.Repeat([]byte{9}, 32)}, "since": inMinutes(4)})
		for range 2 {
			if _, err := w.nodes["a"].keys.CatchUp(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		w.set(func() { w.revoked = "liar" })
		id, _, err := w.nodes["b"].keys.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.catchUp(t, honest...)
		w.want(t, []string{id}, honest...)
	})
}

// A node that reports a key of invalid length must not keep the others from catching up.
func TestInvalidKeyDoesNotBlockCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "liar")
		w.set(func() { w.nodes["c"].gone = true })
		id, _, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["c"].gone = false })
		w.nodes["liar"].respondWith(map[string]any{"ids": []string{"12345678"}, "keys": [][]byte{{1, 2, 3}}, "since": inMinutes(1)})
		w.catchUp(t, "a", "b", "c")
		w.want(t, []string{id}, "a", "b", "c")
	})
}

// For a while, node a's only peer is a malicious node that the policy does not allow to change keys. Once the honest
// nodes return, a must use the same key as they do.
func TestNodeRecoversAfterSeeingOnlyMaliciousPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "liar")
		honest := []string{"a", "b", "c"}
		for _, name := range honest {
			w.set(func() { w.nodes[name].deniesAll = true })
		}
		w.nodes["liar"].respondWith(map[string]any{"ids": []string{"12345678"}, "keys": [][]byte{bytes.Repeat([]byte{9}, 32)}, "since": inMinutes(1), "age": 1 << 40})
		w.set(func() { w.nodes["b"].gone, w.nodes["c"].gone = true, true })
		w.catchUp(t, "a")
		w.set(func() { w.nodes["b"].gone, w.nodes["c"].gone = false, false })
		w.catchUp(t, honest...)
		w.want(t, []string{cluster.KeyID(initialKey())}, honest...)
	})
}

// A node that the policy does not allow to change keys must not be able to promote an added key to primary.
func TestUnauthorizedNodeCannotPromoteAddedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c", "liar")
		honest, key := []string{"a", "b", "c"}, bytes.Repeat([]byte{2}, 32)
		id, _, err := w.nodes["a"].keys.Add(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range honest {
			w.set(func() { w.nodes[name].deniesAll = true })
		}
		w.nodes["liar"].respondWith(map[string]any{"ids": []string{id}, "keys": [][]byte{key}, "since": inMinutes(1), "age": 1 << 40})
		w.catchUp(t, honest...)
		w.want(t, []string{cluster.KeyID(initialKey()), id}, honest...)
	})
}

// A key that is added to a node's keyring while the node is catching up must not be lost.
func TestKeyAddedDuringCatchUpIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b")
		a, b := w.nodes["a"], w.nodes["b"]
		w.set(func() { b.gone = true })
		if _, _, err := a.keys.Rotate(t.Context()); err != nil {
			t.Fatal(err)
		}
		truth, key := a.handler, bytes.Repeat([]byte{2}, 32)
		_ = a.Reserve("", func(ctx context.Context, from string, body []byte) ([]byte, error) {
			if _, err := b.ring.Add(key); err != nil {
				t.Error(err)
			}
			return truth(ctx, from, body)
		})
		if changed, err := b.keys.CatchUp(t.Context()); changed || err != nil {
			t.Error(changed, err)
		}
		w.want(t, []string{cluster.KeyID(initialKey()), cluster.KeyID(key)}, "b")
	})
}

// A node that was offline while the others removed the old key removes that key when it catches up.
func TestCatchUpRemovesOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		a := w.nodes["a"].keys
		id, _, err := a.Add(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Use(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["c"].gone = true })
		if _, err := a.Remove(t.Context(), cluster.KeyID(initialKey())); err != nil {
			t.Fatal(err)
		}
		w.set(func() { w.nodes["c"].gone = false })
		w.catchUp(t, "c")
		w.want(t, []string{id}, "a", "b", "c")
	})
}

// Rotate removes several old keys in turn. Its report must list a node that failed to remove any one of them.
func TestRotateReportsNodeThatKeepsOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, kept := range [][]byte{initialKey(), bytes.Repeat([]byte{2}, 32)} {
			w := newWorld(t, "a", "b")
			if _, _, err := w.nodes["a"].keys.Add(t.Context(), bytes.Repeat([]byte{2}, 32)); err != nil {
				t.Fatal(err)
			}
			truth := w.nodes["b"].handler
			_ = w.nodes["b"].Reserve("", func(ctx context.Context, from string, body []byte) ([]byte, error) {
				if bytes.Contains(body, []byte(`"remove"`)) && bytes.Contains(body, []byte(cluster.KeyID(kept))) {
					return nil, errNoResponse
				}
				return truth(ctx, from, body)
			})
			if _, r, err := w.nodes["a"].keys.Rotate(t.Context()); err != nil || !slices.Equal(r.Failed(), []string{"b"}) {
				t.Errorf("got report %v, %v; want only b failed, and no error", r, err)
			}
		}
	})
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b")
		for _, body := range []string{"", "{}", `{"op":"drop"}`, `{"op":"add","key":"eA=="}`, `{"op":"use","id":"x"}`, fmt.Sprintf(`{"op":"remove","id":%q}`, cluster.KeyID(initialKey()))} {
			if _, err := w.nodes["a"].RequestReserved(t.Context(), "b", protocol.TopicKeys, []byte(body)); err == nil {
				t.Errorf("request %s succeeded, want an error", body)
			}
		}
		if err := w.nodes["b"].keys.Close(); err != nil {
			t.Fatal(err)
		}
		if r := w.nodes["a"].keys.List(t.Context()); !slices.Equal(r.Failed(), []string{"b"}) {
			t.Errorf("got report %v, want only b failed", r)
		}
	})
}

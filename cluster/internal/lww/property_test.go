package lww

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mapfile"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Replicas with skewed clocks write, and receive each other's changes and diffs in any order, twice or never.
// Transfers are interrupted, clocks step, nodes restart from disk with other maximum ages, and owners come and go.
//
// After each step, no node may show a value that it has seen disappear, and its watcher must agree with it. At the
// end, repairs must make every node equal to a replica that received each change once, in order.
func TestReplicasConvergeDespiteReorderingLossAndDuplication(t *testing.T) {
	for kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			rnd := testwait.Rand(t.Name())
			for range testwait.Size(50, 3000) {
				w := &world{T: t, Rand: rnd, clock: newClock(), kind: kind, keys: 1 + rnd.IntN(60), writes: make(map[string]write)}
				for range 2 + rnd.IntN(4) {
					w.nodes = append(w.nodes, w.newNode())
				}
				for range rnd.IntN(300) {
					n := pick(w, w.nodes...)
					w.step(n)
					w.observe(n)
				}
				w.converge()
			}
		})
	}
}

const worldAge = 10 * time.Minute

type world struct {
	*testing.T
	*rand.Rand
	*clock
	kind    string
	keys    int
	nodes   []*node
	changes [][]byte
	late    [][][]byte       // diffs in transit
	writes  map[string]write // by value, which is unique to each write
}

type write struct {
	key   string
	owner Owner
}

type node struct {
	Replica
	owner    Owner
	skew     time.Duration
	unlisted uint64 // an instance that this node lists as failed

	disk  [][]byte
	saved uint64

	watcher *Watcher
	watched map[string]string
	seen    map[string]bool // by value: whether the value is still present
}

func pick[T any](w *world, from ...T) T { return from[w.IntN(len(from))] }

// anySkew returns a random clock skew. For an aged map it is too small to cause a rewind, which deliberately revives
// keys.
func (w *world) anySkew() time.Duration {
	if w.kind == "aged" {
		return pick(w, 0, time.Microsecond, -25*time.Second, 25*time.Second)
	}
	return pick(w, 0, 0, time.Microsecond, -time.Hour, 365*24*time.Hour, -60*365*24*time.Hour)
}

func (w *world) anyAge() time.Duration {
	return pick(w, worldAge/5, worldAge, worldAge, 5*worldAge, year)
}

func (w *world) newNode() *node {
	n := &node{owner: owner(w.Uint64()), skew: w.anySkew()}
	w.open(n, w.anyAge())
	return n
}

func (w *world) open(n *node, age time.Duration) {
	config := w.config(0)
	config.Now = func() time.Time { return w.now.Add(n.skew) }
	switch w.kind {
	case "plain":
		n.Replica = NewPlain(config)
	case "aged":
		n.Replica = NewAged(config, age)
	case "owned":
		n.Replica = NewOwned(config, n.owner, func(instance uint64) (string, bool) {
			return "peer", instance != n.unlisted && slices.ContainsFunc(w.nodes, func(n *node) bool { return n.owner.Instance == instance })
		})
	}
	for _, chunk := range n.disk {
		source := n.Replica.(mapfile.Source)
		must(nil, source.Check(chunk))
		source.Restore(chunk)
	}
	n.saved = 0
	n.watcher, n.watched = n.Watch(""), make(map[string]string)
}

func (n *node) save() {
	source, ok := n.Replica.(mapfile.Source)
	if !ok {
		return
	}
	latest, rewrite := source.EndRound()
	from := n.saved + 1
	if rewrite >= from {
		n.disk, from = nil, 0
	}
	if latest > n.saved {
		for chunk := range source.Chunks(from) {
			n.disk = append(n.disk, bytes.Clone(chunk))
		}
	}
	n.saved = latest
}

func (w *world) send(change []byte) {
	if change != nil {
		w.changes = append(w.changes, change)
	}
}

func (w *world) maintain(n *node) {
	if m, ok := n.Replica.(interface{ Maintain() Needs }); ok {
		w.send(m.Maintain().Change)
	}
}

func (w *world) step(n *node) {
	w.advance(pick(w, 0, time.Microsecond, time.Second, 30*time.Second))
	key, value := fmt.Sprint(w.IntN(w.keys)), fmt.Sprint(len(w.writes))
	w.writes[value] = write{key, n.owner}
	decoded, isPresent := n.Decoded(key, func(text []byte) any { return string(text) })
	if text, ok := n.Get(key); ok != isPresent || ok && decoded != string(text) {
		w.Fatalf("the decoded value is %v, but the key has %q", decoded, text)
	}
	switch step := w.IntN(40); {
	case step < 10:
		w.send(must(set(n, key, value)))
		if got, _ := n.Get(key); string(got) != value {
			w.Fatalf("read %q after writing %q", got, value)
		}
	case step < 15:
		change, err := n.Delete(key)
		w.send(change)
		if _, ok := n.Get(key); w.kind != "owned" && (ok || err != nil) {
			w.Fatalf("a key is there after its deletion: %v", err)
		}
	case step < 17 && w.kind == "plain":
		w.send(must(n.Replica.(*Plain).SetDefault(key, []byte(value))))
	case step < 18:
		w.maintain(n)
	case step == 18:
		n.skew = w.anySkew()
	case step == 19:
		w.restart(n)
	case step == 20:
		n.unlisted = pick(w, 0, pick(w, w.nodes...).owner.Instance)
	case step == 21:
		n.save()
	case step < 24:
		w.transfer(n, w.requestDiff(n))
	case step < 26:
		w.late = append(w.late, w.requestDiff(n))
		w.transfer(n, pick(w, w.late...))
	case len(w.changes) > 0:
		w.merge(n, pick(w, w.changes[w.IntN(len(w.changes)):]...))
	}
}

func (w *world) merge(n *node, b []byte) {
	if err := n.Merge(b); err != nil && !errors.As(err, new(futureError)) {
		w.Fatal(err)
	}
}

// requestDiff returns the slices of a random node's diff against n.
func (w *world) requestDiff(n *node) (diff [][]byte) {
	_, next := pick(w, w.nodes...).Slices(n.Summary(), pick(w, 1, 5, 60, 1<<20))
	for slice := next(); slice != nil; slice = next() {
		diff = append(diff, bytes.Clone(slice))
	}
	return diff
}

// transfer merges the slices of a diff, and may stop partway.
func (w *world) transfer(n *node, diff [][]byte) {
	arrived := min(len(diff), pick(w, 1, 3, len(diff), len(diff)))
	for _, slice := range diff[:arrived] {
		w.merge(n, slice)
		w.observe(n)
	}
}

func (w *world) restart(n *node) {
	switch owned, _ := n.Replica.(*Owned); {
	case owned == nil:
		n.save()
		n.skew = w.anySkew()
	case w.IntN(2) == 0:
		w.send(owned.Release())
		n.owner.Opening++
		n.seen = nil
	default:
		n.owner, n.seen = owner(w.Uint64()), nil
	}
	w.open(n, w.anyAge())
}

// observe checks what a node shows after a step.
func (w *world) observe(n *node) {
	shown := values(n)
	if n.Len() != len(shown) {
		w.Fatalf("Len is %d for %v", n.Len(), shown)
	}
	w.observeWatcher(n, shown)

	there := slices.Collect(maps.Values(shown))
	owned, _ := n.Replica.(*Owned)
	if owned != nil { // another owner's value may hide a value
		for e := range owned.table.All() {
			there = append(there, string(e.Value))
		}
	}
	if n.seen == nil {
		n.seen = make(map[string]bool)
	}
	for _, value := range there {
		if still, seen := n.seen[value]; seen && !still {
			w.Fatalf("the value %s of key %s has returned", value, w.writes[value].key)
		}
		n.seen[value] = true
	}
	for value, still := range n.seen {
		if !still || slices.Contains(there, value) {
			continue
		}
		n.seen[value] = false
		if owned != nil && owned.sections[w.writes[value].owner.Instance].state == absent {
			delete(n.seen, value) // it may return with its owner
		}
	}
}

// observeWatcher lets a watcher fall behind, take one event, or catch up.
func (w *world) observeWatcher(n *node, shown map[string]string) {
	if w.IntN(10) == 0 {
		n.watcher.suspendLocked()
	}
	for range pick(w, 0, 0, 1, 1, 1000) {
		event, ok := n.watcher.next()
		switch {
		case !ok && !maps.Equal(n.watched, shown):
			w.Fatalf("the watcher has %v, and the map %v", n.watched, shown)
		case !ok:
			return
		case string(event.Value) != shown[event.Key]:
			w.Fatalf("%+v is stale", event)
		case event.Deleted:
			delete(n.watched, event.Key)
		case !event.Ready:
			n.watched[event.Key] = string(event.Value)
		}
	}
}

func (w *world) converge() {
	w.advance(time.Minute) // passes every clock that was ahead
	for _, n := range w.nodes {
		n.skew, n.unlisted = 0, 0
		if w.kind == "aged" {
			n.save()
			w.open(n, w.anyAge())
		}
		w.maintain(n)
	}
	for range 2 { // in the first round, an owner may learn that it has to announce its opening
		for _, n := range w.nodes {
			for _, from := range w.nodes {
				repair(n, from)
			}
			w.maintain(n)
			w.observe(n)
		}
	}
	want := new(node)
	w.open(want, worldAge)
	merge(want, w.changes...)
	for _, n := range w.nodes {
		if !maps.Equal(values(n), values(want)) || n.Size() != want.Size() {
			w.Fatalf("a replica has %v in %d bytes, want %v in %d", values(n), n.Size(), values(want), want.Size())
		}
		if !bytes.Equal(n.Summary(), w.nodes[0].Summary()) {
			w.Fatal("the summaries differ")
		}
		w.wantNoRevivedValue(n)
		if size := len(n.Snapshot()); w.kind == "plain" && size != 0 && size != 1+n.Size() {
			w.Fatalf("a snapshot has %d bytes, and the map counts %d", size, n.Size())
		}
	}
}

// wantNoRevivedValue fails if n shows a value that any node has seen disappear.
func (w *world) wantNoRevivedValue(n *node) {
	for key, value := range values(n) {
		for _, witness := range w.nodes {
			if still, seen := witness.seen[value]; seen && !still {
				w.Fatalf("the value %s of key %s is present although a node saw it disappear", value, key)
			}
		}
	}
}

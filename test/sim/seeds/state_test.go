//go:build integration

package seeds

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

const (
	keys       = 200             // most keys are not rewritten during a fault, so only a repair can deliver them
	busyKeys   = 8               // these receive half of the writes
	writeEvery = 2 * time.Second // mean interval per node
	stateTime  = 5 * time.Second // time allowed from agreeing on the members to agreeing on the map
)

// writes is the history of the shared map. All nodes use one clock, so the latest write must win.
type writes struct {
	mu      sync.Mutex // guards the replicas too
	all     [keys][]write
	checked int
}

type write struct {
	at      int64 // in Unix microseconds
	deleted bool
	by      string
}

// A replica is one node's copy of the map. Each value is the index of its write in the key's history.
type replica struct {
	node  *node
	m     *parley.Map[int]
	least [keys]int64 // per key, the time of the oldest write that the node may still return
}

func shareMap(n *node) (r *replica, err error) {
	r = &replica{node: n}
	r.m, err = parley.ShareMap[int](n.Node, "sim")
	return r, err
}

// write sets and deletes keys until the node stops.
func (r *replica) write() {
	n := r.node
	rnd := n.w.newRand("writer %s %d", n.name, n.life)
	for sleep(n.ctx, randomDelay(rnd, writeEvery)) == nil {
		key, deleted := rnd.IntN(keys), rnd.IntN(3) == 0
		if rnd.IntN(2) == 0 {
			key %= busyKeys
		}
		if err := r.writeKey(key, deleted); err != nil && (n.ctx.Err() == nil || !errors.Is(err, cluster.ErrClosed)) {
			n.w.wrong("%s cannot write: %v", n.name, err)
		}
	}
}

func (r *replica) writeKey(key int, deleted bool) (err error) {
	h := &r.node.w.writes
	h.mu.Lock()
	defer h.mu.Unlock()
	if deleted {
		err = r.m.Delete(fmt.Sprint(key))
	} else {
		err = r.m.Set(fmt.Sprint(key), len(h.all[key]))
	}
	if err == nil {
		r.least[key] = time.Now().UnixMicro()
		h.all[key] = append(h.all[key], write{r.least[key], deleted, r.node.name})
	}
	return err
}

// watch checks each change of the node's map.
func (r *replica) watch() {
	for change := range r.m.Watch(r.node.ctx) {
		var key int
		if _, err := fmt.Sscan(change.Key, &key); err != nil || key >= keys {
			r.node.w.wrong("%s has the key %q, which nobody wrote", r.node.name, change.Key)
			continue
		}
		r.check(key, 0, "went back")
	}
}

// check reads a key and verifies that the value is no older than least or than earlier reads. It returns the time of
// the oldest write consistent with the read.
func (r *replica) check(key int, least int64, fault string) int64 {
	w := r.node.w
	w.writes.mu.Lock()
	defer w.writes.mu.Unlock()
	w.writes.checked++
	all := w.writes.all[key]
	least = max(least, r.least[key])
	number, ok := r.m.Get(fmt.Sprint(key))
	if !ok && least == 0 {
		return 0
	}
	if !ok {
		number = slices.IndexFunc(all, func(d write) bool { return d.deleted && d.at >= least })
	}
	if number < 0 || number >= len(all) || all[number].deleted == ok || all[number].at < least {
		w.wrong("shared map: %s %s: key %d is write %d (present: %v), and must be from %d on, of %v", r.node.name, fault, key, number, ok, least, all)
		return least
	}
	r.least[key] = all[number].at
	return r.least[key]
}

// agreeOnState is called after agree. It checks that every write that any live node has reaches all of them within
// stateTime.
func (w *world) agreeOnState() {
	var newest [keys]int64
	for key := range keys {
		for _, n := range w.live() {
			newest[key] = max(newest[key], n.replica.check(key, 0, "went back"))
		}
	}
	time.Sleep(stateTime)
	for key := range keys {
		for _, n := range w.live() {
			n.replica.check(key, newest[key], "lags behind")
		}
	}
}

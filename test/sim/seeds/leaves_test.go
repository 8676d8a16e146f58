//go:build integration

package seeds

import (
	"flag"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

var alwaysLeaves = flag.Bool("leaves", false, "give every seed leaves, not only every third")

// promotion is how long a reachable node may remain a leaf after the last fault.
const promotion = 2 * time.Minute

// leavesOf returns the number of nodes behind NAT for a random seed. It is less than half of all nodes, so a member
// is always alive.
func leavesOf(seed uint64) int {
	if seed%3 == 0 || *alwaysLeaves {
		return nodes * 3 / 8
	}
	return 0
}

// behindNAT reports whether the node in slot i cannot be dialed. Such nodes occupy the last slots.
func (w *world) behindNAT(i int) bool { return i >= nodes-w.leaves }

// issueIdentities gives each slot an identity directory below dir.
func (w *world) issueIdentities(dir string) error {
	authority, err := pki.NewAuthority("sim", pki.AuthorityConfig{})
	if err != nil {
		return err
	}
	for i := range w.slots {
		p := &w.slots[i]
		p.identity = filepath.Join(dir, p.name)
		if _, err := authority.Issue(p.identity, p.name, pki.Leaf{}); err != nil {
			return err
		}
		key := strings.Repeat("A", 43) + "=\n"
		if err := os.WriteFile(filepath.Join(p.identity, pki.FileGossipKeys), []byte(key), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// throughHomes extends a fault's predicate to the links that may be affected indirectly. A connection to or from a
// leaf also depends on the links between both of its ends and a home, which can be any member.
func (w *world) throughHomes(hits func(from, to int) bool) func(from, to int) bool {
	return func(from, to int) bool {
		if hits(from, to) {
			return true
		}
		if !w.behindNAT(from) && !w.behindNAT(to) {
			return false
		}
		for home := range nodes - w.leaves {
			for _, end := range []int{from, to} {
				if end != home && (hits(end, home) || hits(home, end)) {
					return true
				}
			}
		}
		return false
	}
}

// move gives a running node, usually a leaf, a new address. The node is offline first, either briefly or for as long
// as other faults last.
func move(w *world, rnd *rand.Rand) (string, time.Duration, func()) {
	i := nodes - 1 - rnd.IntN(w.leaves)
	if rnd.IntN(4) == 0 {
		i = rnd.IntN(nodes - w.leaves)
	}
	if !w.canDisturb(i) {
		return "", 0, nil
	}
	p := &w.slots[i]
	what, lasts, online := w.onLinks(rnd, "moving "+p.name, simnet.Fault{Cut: true},
		func(from, to int) bool { return (from == i) != (to == i) })
	if rnd.IntN(2) == 0 {
		lasts = upTo(rnd, 200*time.Millisecond)
	}
	return what, lasts, func() {
		if p.isRunning() {
			p.moves++
			p.node.process.Move(w.address(i))
			p.node.moved = time.Now()
			w.note("%s moves to %v", p.name, w.address(i))
			w.recordStranded()
		}
		online()
	}
}

// recordStranded is called after a move. A leaf that knows no running member's address stays partitioned, because no
// member can dial it. The recorded partition lasts until the leaf learns of a member, and at most for the time that
// P14 allows.
func (w *world) recordStranded() {
	for _, leaf := range w.live() {
		if !w.behindNAT(leaf.slot) || w.knowsAMember(leaf) {
			continue
		}
		w.note("%s knows the address of no running member", leaf.name)
		healed := w.recordCut(func(from, to int) bool { return from == leaf.slot || to == leaf.slot })
		stale := leaf.liveMembers()
		w.later.Go(func() {
			defer healed()
			isNew := func(m location) bool { return !slices.Contains(stale, m) }
			for begun := time.Now(); time.Since(begun) < convergenceTime; time.Sleep(100 * time.Millisecond) {
				if leaf.ctx.Err() != nil || slices.ContainsFunc(leaf.liveMembers(), isNew) {
					return
				}
			}
		})
	}
}

// knowsAMember reports whether leaf lists a running member, with any status, at that member's current address.
func (w *world) knowsAMember(leaf *node) bool {
	return slices.ContainsFunc(w.live(), func(n *node) bool {
		m, _ := leaf.Cluster.Member(n.name)
		return !w.behindNAT(n.slot) && m.Addr == netip.AddrPortFrom(w.address(n.slot), gossipPort).String()
	})
}

// A location is a node instance and its address.
type location struct {
	instance uint64
	addr     string
}

// liveMembers returns the members that n lists as alive.
func (n *node) liveMembers() (all []location) {
	for _, m := range n.Cluster.Members() {
		if m.Status == cluster.Alive && !m.Leaf {
			all = append(all, location{m.Instance, m.Addr})
		}
	}
	return all
}

// checkRoles waits until exactly the nodes behind NAT are leaves. A fault may turn another node into a leaf, but only
// temporarily.
func (w *world) checkRoles() {
	miscast := func(n *node) bool { return n.Cluster.Reach().Leaf != w.behindNAT(n.slot) }
	for begun := time.Now(); slices.ContainsFunc(w.live(), miscast); time.Sleep(time.Second) {
		if time.Since(begun) < promotion {
			continue
		}
		for _, n := range w.live() {
			if miscast(n) {
				w.wrong("%v after the faults ended, %s has %+v, and behind NAT is %v", promotion, n.name, n.Cluster.Reach(), w.behindNAT(n.slot))
			}
		}
		return
	}
}

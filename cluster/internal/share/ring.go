package share

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

// The instances of a state stand on a ring, each at its random number. Whoever has a change is responsible for an arc
// of it. It cuts the arc into pieces, and hands each to the first instance in it. So nodes need not agree on the
// members, and each sends to the same few peers, wherever a change began.

// fanout is the number of pieces. A change reaches 72 nodes in two steps, and 4,680 in four.
const fanout = 8

// wholeRing is the span of an arc that has all instances but the one that it begins at.
const wholeRing = math.MaxUint64

// ring has peers in the order of their numbers. It is never changed.
type ring []Peer

func newRing(peers []Peer) ring {
	slices.SortFunc(peers, func(a, b Peer) int { return cmp.Compare(a.Instance, b.Instance) })
	return peers
}

// arc has the numbers above from, up to from+span.
type arc struct{ from, span uint64 }

// within returns the peers in an arc, in its order.
func (r ring) within(a arc) (peers []Peer) {
	first, _ := slices.BinarySearchFunc(r, a.from+1, func(p Peer, at uint64) int { return cmp.Compare(p.Instance, at) })
	for i := range r {
		p := r[(first+i)%len(r)]
		if p.Instance == a.from || p.Instance-a.from > a.span {
			break
		}
		peers = append(peers, p)
	}
	return peers
}

// hop is a peer, and the span of the arc behind it that it is responsible for.
type hop struct {
	to   Peer
	span uint64
}

// split returns the hops that cover the peers of an arc. Those that precede the first one that forwards get a hop each.
func split(a arc, peers []Peer, forwards func(Peer) bool) (hops []hop) {
	var forwarders []Peer
	for _, p := range peers {
		if forwards(p) {
			forwarders = append(forwarders, p)
		} else if forwarders == nil {
			hops = append(hops, hop{to: p})
		}
	}
	pieces := min(fanout, len(forwarders))
	for i := range pieces {
		head, last := forwarders[i*len(forwarders)/pieces], a.from+a.span
		if i+1 < pieces {
			last = forwarders[(i+1)*len(forwarders)/pieces].Instance - 1
		}
		hops = append(hops, hop{to: head, span: last - head.Instance})
	}
	return hops
}

// canForward reports whether a peer may have an arc behind it. Only changes from a writer count, and a leaf spares its link.
func (p Peer) canForward() bool { return p.Writes && !p.Leaf }

// leavesServedBy returns the leaves between a node and the next one that can forward. A node that cannot serves none.
func (r ring) leavesServedBy(node Peer) (leaves []Peer) {
	if !node.canForward() {
		return nil
	}
	for _, p := range r.within(arc{node.Instance, wholeRing}) {
		if p.canForward() {
			break
		}
		if p.Leaf {
			leaves = append(leaves, p)
		}
	}
	return leaves
}

// writers returns the peers that may write, in random order. Leaves follow the members, since their links may be
// thin, and those that rest come last.
func (r ring) writers() []Peer {
	var members, leaves, powerSaving []Peer
	for _, i := range rand.Perm(len(r)) {
		switch p := r[i]; {
		case !p.Writes:
			// A reader.
		case p.SavesPower:
			powerSaving = append(powerSaving, p)
		case p.Leaf:
			leaves = append(leaves, p)
		default:
			members = append(members, p)
		}
	}
	return slices.Concat(members, leaves, powerSaving)
}

// anyWriter returns what writers would return first. It shuffles the ring only if no member writes.
func (r ring) anyWriter() (Peer, bool) {
	for range min(len(r), 4) {
		if p := r[rand.N(len(r))]; p.Writes && !p.Leaf {
			return p, true
		}
	}
	// Among thousands of leaves, those draws miss the few members.
	var members []Peer
	for _, p := range r {
		if p.Writes && !p.Leaf {
			members = append(members, p)
		}
	}
	if len(members) > 0 {
		return members[rand.N(len(members))], true
	}
	if writers := r.writers(); len(writers) > 0 {
		return writers[0], true
	}
	return Peer{}, false
}

// writersBesides counts the peers that may write, without one instance.
func (r ring) writersBesides(instance uint64) (count uint32) {
	for _, p := range r {
		if p.Writes && p.Instance != instance {
			count++
		}
	}
	return count
}

func (r ring) hasWriter(instance uint64) bool {
	found := r.within(arc{from: instance - 1, span: 1})
	return len(found) > 0 && found[0].Writes
}

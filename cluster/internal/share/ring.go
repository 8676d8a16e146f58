package share

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

// Changes are broadcast along a ring of the instances that share a state, ordered by their random instance IDs. A node
// that has a change is responsible for delivering it to an arc of the ring. The node splits the arc into pieces, and
// delegates each piece to its first instance. Nodes therefore need not agree on the member list, and each sends to the
// same few peers regardless of a change's origin.

// fanout is the number of pieces per arc. A change reaches 72 nodes in two hops, and 4,680 in four.
const fanout = 8

// wholeRing is the span of an arc that contains every instance except its starting point.
const wholeRing = math.MaxUint64

// ring is an immutable list of peers, sorted by instance ID.
type ring []Peer

func newRing(peers []Peer) ring {
	slices.SortFunc(peers, func(a, b Peer) int { return cmp.Compare(a.Instance, b.Instance) })
	return peers
}

// arc is the range of instance IDs above from, up to and including from+span.
type arc struct{ from, span uint64 }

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

// hop is a peer to send a change to. The peer forwards the change to the arc of length span that follows it.
type hop struct {
	to   Peer
	span uint64
}

// split returns the hops that cover an arc's peers. Peers before the first forwarder each get their own hop.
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

// canForward reports whether a peer may forward changes. Nodes accept changes only from writers, and leaves are
// excluded to save their bandwidth.
func (p Peer) canForward() bool { return p.Writes && !p.Leaf }

// leavesServedBy returns the leaves between node and the next forwarder. It returns none if node cannot forward.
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

// writers returns the peers that may write, in random order within three groups: members, then leaves, whose links
// may be slow, and then leaves that save power.
func (r ring) writers() []Peer {
	var members, leaves, powerSaving []Peer
	for _, i := range rand.Perm(len(r)) {
		switch p := r[i]; {
		case !p.Writes:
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

func (r ring) anyWriter() (Peer, bool) {
	for range min(len(r), 4) {
		if p := r[rand.N(len(r))]; p.Writes && !p.Leaf {
			return p, true
		}
	}
	// Random picks can miss a few members among thousands of leaves.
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

package cluster

import "sync"

// maxHeld bounds the bytes of the gossip that waits for the gate. Each step counts as heldCost more.
const (
	maxHeld  = 4 << 20
	heldCost = 256
)

// heldGossip has the steps that would give the consumer's data to a peer, or take a peer's, while the node may have
// missed a revocation. Their callers serve the membership too, and cannot wait.
type heldGossip struct {
	mu    sync.Mutex
	steps []func()
	bytes int
}

// whenOpen runs step now, or else when the gate opens. size is the bytes that it keeps. Node.mu is not held.
func (n *Node) whenOpen(size int, step func()) {
	if n.gate.IsOpen() {
		step()
		return
	}
	h := &n.gossip.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bytes+size+heldCost > maxHeld {
		n.count(&n.stats.GossipDropped)
		n.quiet.Warn("gossip dropped: too much waits until other members have said who is revoked", "bytes", maxHeld)
		return
	}
	h.bytes += size + heldCost
	h.steps = append(h.steps, step)
	if len(h.steps) == 1 && !n.spawn(n.runHeld) {
		n.count(&n.stats.GossipDropped)
		h.steps, h.bytes = nil, 0
	}
}

func (n *Node) runHeld() {
	_ = n.gate.Await(n.ctx) // if the node stops first, the steps are counted below
	for _, step := range n.gossip.held.take() {
		if n.gate.Await(n.ctx) == nil {
			step()
		} else {
			n.count(&n.stats.GossipDropped)
		}
	}
}

func (h *heldGossip) take() []func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	steps := h.steps
	h.steps, h.bytes = nil, 0
	return steps
}

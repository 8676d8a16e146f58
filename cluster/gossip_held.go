package cluster

import "sync"

// maxHeld limits the bytes that heldGossip buffers. Each deferred call is charged an additional heldCost.
const (
	maxHeld  = 4 << 20
	heldCost = 256
)

// heldGossip queues the forwarding of broadcasts to leaves while the node may have missed a revocation (Node.gate is
// closed). The calling goroutines cannot block instead, because they also handle membership traffic.
type heldGossip struct {
	mu    sync.Mutex
	steps []func()
	bytes int
}

// whenOpen runs step immediately if Node.gate is open, and otherwise defers it until the gate opens. size is the number
// of bytes that step retains. Node.mu is not held.
func (n *Node) whenOpen(size int, step func()) {
	if n.gate.IsOpen() {
		step()
		return
	}
	h := &n.port.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bytes+size+heldCost > maxHeld {
		n.count(&n.stats.GossipDropped)
		n.quiet.Warn("gossip dropped: the buffer filled while this node was fetching revocations from other members", "bytes", maxHeld)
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
	_ = n.gate.Await(n.ctx) // if the node stops first, the loop counts the steps as dropped
	for _, step := range n.port.held.take() {
		if n.gate.Await(n.ctx) == nil {
			step()
		} else {
			n.count(&n.stats.GossipDropped)
		}
	}
	n.port.OfferToLeaves() // in case the buffer was full
}

func (h *heldGossip) take() []func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	steps := h.steps
	h.steps, h.bytes = nil, 0
	return steps
}

package cluster

import "sync"

// maxHeld limits the bytes that heldGossip buffers. Each deferred call is charged an additional heldCost.
const (
	maxHeld  = 4 << 20
	heldCost = 256
)

// heldGossip queues the forwarding of broadcasts to leaves while the node may have missed a revocation (the gate is
// closed). The calling goroutines cannot block instead, because they also handle membership traffic.
type heldGossip struct {
	mu    sync.Mutex
	steps []func()
	bytes int
}

// whenOpen runs step immediately if the gate is open, and otherwise defers it until the gate opens. size is the number
// of bytes that step retains. No lock is held.
func (p *gossipPort) whenOpen(size int, step func()) {
	if p.gate.IsOpen() {
		step()
		return
	}
	h := &p.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bytes+size+heldCost > maxHeld {
		p.count(&p.stats.GossipDropped)
		p.quiet.Warn("gossip dropped: the buffer filled while this node was fetching revocations from other members", "bytes", maxHeld)
		return
	}
	h.bytes += size + heldCost
	h.steps = append(h.steps, step)
	if len(h.steps) == 1 && !p.spawn(p.runHeld) {
		p.count(&p.stats.GossipDropped)
		h.steps, h.bytes = nil, 0
	}
}

func (p *gossipPort) runHeld() {
	_ = p.gate.Await(p.ctx) // if the node stops first, the loop counts the steps as dropped
	for _, step := range p.held.take() {
		if p.gate.Await(p.ctx) == nil {
			step()
		} else {
			p.count(&p.stats.GossipDropped)
		}
	}
	p.OfferToLeaves() // in case the buffer was full
}

func (h *heldGossip) take() []func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	steps := h.steps
	h.steps, h.bytes = nil, 0
	return steps
}

package parleytest

import (
	"context"
	"net/netip"
	"sync"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// A host is the simulated machine for one node name.
type host struct {
	ip       netip.Addr
	instance *instance // the latest instance; nil before the first

	endFirewall func() // nil if the host is dialable
}

func (h *host) gossipAddr() string { return netip.AddrPortFrom(h.ip, cluster.DefaultPort).String() }

func (h *host) node() *node {
	if h.instance == nil {
		return nil
	}
	return h.instance.started()
}

func (h *host) running() bool {
	n := h.node()
	if n == nil {
		return false
	}
	select {
	case <-n.gossip.Done():
		return false
	default:
		return true
	}
}

// mayRun is like running, but also true for an instance that may still start.
func (h *host) mayRun() bool {
	return h.instance != nil && !h.instance.process.Killed() && (h.node() == nil || h.running())
}

// An instance is one run of a node, starting when its configuration is created.
type instance struct {
	process *simnet.Process
	bare    bool // a bare cluster.Node, which is unknown until Adopt is called
	joins   bool // Start or StartBare joins this instance to the cluster

	mu   sync.Mutex // guards node, which the code under test starts on another goroutine
	node *node
}

type node struct {
	gossip *cluster.Node
	full   *parley.Node // nil for a bare node
}

func (n *node) shutdown(ctx context.Context) error {
	if n.full != nil {
		return n.full.Shutdown(ctx)
	}
	return n.gossip.Leave(ctx)
}

func (n *node) close() error {
	if n.full != nil {
		return n.full.Close()
	}
	return n.gossip.Close()
}

func (i *instance) started() *node {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.node
}

// adopt makes n the instance's node. It closes n if the instance was killed during startup.
func (i *instance) adopt(n *node) {
	i.mu.Lock()
	i.node = n
	i.mu.Unlock()
	if i.process.Killed() {
		_ = n.close()
	}
}

func (i *instance) kill() {
	i.process.Kill()
	if n := i.started(); n != nil {
		_ = n.close() // the node's owner gets the error from its own Close
	}
}

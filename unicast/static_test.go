package unicast

import (
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/test/tools/fakenode"
)

// A staticCluster is a cluster in which no node moves or fails.
type staticCluster struct {
	mu sync.RWMutex
	at map[[2]string]codec.Endpoint
}

func newStaticCluster() *staticCluster { return &staticCluster{at: make(map[[2]string]codec.Endpoint)} }

// A staticNode is the Directory of one node of a staticCluster.
type staticNode struct {
	*staticCluster
	name string
}

func (s *staticCluster) node(name string) fakenode.Directory { return staticNode{s, name} }

func (n staticNode) Name() string     { return n.name }
func (n staticNode) Instance() uint64 { return uint64(n.name[len(n.name)-1]) }
func (n staticNode) BindHost() string { return "127.0.0.1" }

func (n staticNode) Lookup(node, service string) (codec.Endpoint, error) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if ep, ok := n.at[[2]string{node, service}]; ok {
		return ep, nil
	}
	return codec.Endpoint{}, errors.New("unknown node")
}

func (n staticNode) Advertise(service, endpoint string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.at[[2]string{n.name, service}] = codec.Endpoint{URL: "tcp://127.0.0.1" + endpoint, Instance: n.Instance()}
	return nil
}

func (n staticNode) Withdraw(string) error { return nil }

func (n staticNode) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

package sp_test

import (
	"context"
	"errors"
	"iter"
	"maps"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/test/tools/fakenode"
)

// A directory is one node's in-memory [sp.Directory]. Tests add the entries of other nodes directly.
type directory struct {
	access.HostField

	node string

	mu       sync.Mutex
	services map[string]map[string]codec.Endpoint // by service and node
	dead     map[string]bool
	changed  chan struct{}
}

func newDirectory(node string) *directory {
	d := &directory{
		node: node, services: make(map[string]map[string]codec.Endpoint), dead: make(map[string]bool),
		changed: make(chan struct{}),
	}
	fakenode.Name(d, node)
	return d
}

// set records that node offers service at url. An empty url removes the entry.
func (d *directory) set(node, service, url string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.services[service] == nil {
		d.services[service] = make(map[string]codec.Endpoint)
	}
	if url == "" {
		delete(d.services[service], node)
	} else {
		d.services[service][node] = codec.Endpoint{URL: url, Instance: 1}
	}
	close(d.changed)
	d.changed = make(chan struct{})
}

// restart records that a new instance of node offers service at url.
func (d *directory) restart(node, service, url string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.services[service][node] = codec.Endpoint{URL: url, Instance: d.services[service][node].Instance + 1}
	close(d.changed)
	d.changed = make(chan struct{})
}

// kill marks node as failed and removes its entries.
func (d *directory) kill(node string) {
	d.mu.Lock()
	d.dead[node] = true
	services := maps.Clone(d.services)
	d.mu.Unlock()
	for service := range services {
		d.set(node, service, "")
	}
}

func (d *directory) Advertise(service, endpoint string) error {
	if endpoint[0] == ':' {
		endpoint = "tcp://127.0.0.1" + endpoint
	}
	d.set(d.node, service, endpoint)
	return nil
}

func (d *directory) Withdraw(service string) error {
	d.set(d.node, service, "")
	return nil
}

func (d *directory) BindHost() string { return "127.0.0.1" }

func (d *directory) Lookup(node, service string) (codec.Endpoint, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if where, ok := d.services[service][node]; ok {
		return where, nil
	}
	if d.dead[node] {
		return codec.Endpoint{}, deadError{}
	}
	return codec.Endpoint{}, errors.New("no such service")
}

type deadError struct{}

func (deadError) Error() string    { return "node has failed" }
func (deadError) NodeFailed() bool { return true }

func (d *directory) Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) {
		for {
			d.mu.Lock()
			set, changed := maps.Clone(d.services[service]), d.changed
			d.mu.Unlock()
			if !yield(set) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}
}

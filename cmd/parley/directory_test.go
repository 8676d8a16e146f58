//go:build integration && unix

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/sp"
)

var (
	_ sp.Node = (*admin.Directory)(nil)
	_ sp.Node = (*agent.ObserverDirectory)(nil)
	_ sp.Node = (*cluster.Node)(nil)
)

// directory opens the service directory through an agent of this host.
func (h *host) directory(agent string) *admin.Directory {
	h.t.Helper()
	c := admin.New(filepath.Join(h.dir, "parley", agent+".sock"))
	d, err := admin.OpenDirectory(h.t.Context(), c, func(s string) { h.t.Logf("directory of %s: %s", agent, s) })
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { _ = d.Close(); c.Close() })
	return d
}

// lookup repeats d.Lookup, which has a timeout of one second, until the agent answers.
func (h *host) lookup(d *admin.Directory, node, service string) (e codec.Endpoint, err error) {
	h.t.Helper()
	eventually(h.t, "the agent answers a lookup", func() bool {
		e, err = d.Lookup(node, service)
		f, ok := errors.AsType[*api.Fault](err)
		return !ok || f.Code != api.CodeUnreachable && f.Code != api.CodeTimeout
	})
	return e, err
}

// providerWatch holds the latest set of providers of a service.
type providerWatch struct {
	t    *testing.T
	mu   sync.Mutex
	last map[string]codec.Endpoint
}

func (h *host) follow(d sp.Directory, service string) *providerWatch {
	f := &providerWatch{t: h.t}
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for set := range d.Providers(ctx, service) {
			f.mu.Lock()
			f.last = set
			f.mu.Unlock()
		}
	}()
	h.t.Cleanup(func() { cancel(); <-done })
	return f
}

// sees waits until the providers are exactly want, each given as NODE=URL.
func (f *providerWatch) sees(want ...string) {
	f.t.Helper()
	eventually(f.t, fmt.Sprintf("the providers are %q", want), func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, w := range want {
			node, url, _ := strings.Cut(w, "=")
			if f.last[node].URL != url {
				return false
			}
		}
		return f.last != nil && len(f.last) == len(want)
	})
}

func TestServiceDirectoryThroughAnAgent(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	d1, d2 := h.directory("node1"), h.directory("node2")
	if d1.BindHost() != "127.0.0.1" {
		t.Errorf("got bind host %q, want 127.0.0.1", d1.BindHost())
	}
	seen := h.follow(d1, "prices/pub")
	seen.sees()
	if err := d2.Advertise("prices/pub", ":5001"); err != nil {
		t.Fatal(err)
	}
	seen.sees("node2=tcp://127.0.0.1:5001")
	if err := d1.Advertise("prices/pub", "tls+tcp://10.1.2.3:5002"); err != nil {
		t.Fatal(err)
	}
	seen.sees("node1=tls+tcp://10.1.2.3:5002", "node2=tcp://127.0.0.1:5001")
	if got := h.must("addr", "--agent", "node1", "node2", "prices/pub"); got != "tcp://127.0.0.1:5001\n" {
		t.Errorf("parley addr printed %q, want tcp://127.0.0.1:5001", got)
	}
	if e, err := h.lookup(d1, "node2", "prices/pub"); err != nil || e.URL != "tcp://127.0.0.1:5001" || e.Instance == 0 {
		t.Errorf("lookup: got %+v, %v; want port 5001 and an instance", e, err)
	}
	if _, err := h.lookup(d1, "node2", "prices/rep"); !errors.As(err, new(*api.Fault)) || !strings.Contains(err.Error(), "does not offer that") {
		t.Errorf("lookup of a missing service: got %v, want a fault", err)
	}
	if err := d1.Withdraw("prices/pub"); err != nil {
		t.Fatal(err)
	}
	seen.sees("node2=tcp://127.0.0.1:5001")

	// A service that another process on the node offers cannot be advertised.
	for _, service := range []string{"prices/pub", "unicast-rep"} {
		err := h.directory("node2").Advertise(service, ":5003")
		var f *api.Fault
		if !errors.As(err, &f) || f.Code != api.CodeTaken || !strings.Contains(f.Message, "node2 already offers it at tcp://127.0.0.1:") {
			t.Errorf("advertising %s again: got %v, want CodeTaken", service, err)
		}
	}
	var f *api.Fault
	if err := d1.Advertise("no name", ":1"); !errors.As(err, &f) || f.Code != api.CodeUsage {
		t.Errorf("invalid name: got %v, want CodeUsage", err)
	}
	if err := d1.Advertise("x/rep", "http://user@10.1.2.3:1"); !errors.As(err, &f) || f.Code != api.CodeUsage {
		t.Errorf("invalid endpoint: got %v, want CodeUsage", err)
	}

	// When an agent is killed, its services disappear until it restarts.
	two.kill()
	h.awaitStatus("node1", "node2", "failed")
	seen.sees()
	if _, err := h.lookup(d1, "node2", "prices/pub"); !errors.As(err, &f) || !f.NodeFailed() {
		t.Errorf("lookup at a failed node: got %v, want NodeFailed", err)
	}
	two = h.agent("node2", "--join", one.addr)
	seen.sees("node2=tcp://127.0.0.1:5001")
	also := h.follow(d2, "prices/pub")
	also.sees("node2=tcp://127.0.0.1:5001")

	// A graceful leave withdraws all services.
	h.must("leave", "--agent", "node2")
	two.wait()
	seen.sees()
}

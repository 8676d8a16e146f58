package sp_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"go.nanomsg.org/mangos/v3"
)

// A fakeCluster is a service directory that all its nodes share, so changes propagate immediately.
type fakeCluster struct {
	t *testing.T

	mu      sync.Mutex
	offers  map[string]map[string]codec.Endpoint // by service and node
	changed chan struct{}
}

func newFakeCluster(t *testing.T) *fakeCluster {
	return &fakeCluster{t: t, offers: make(map[string]map[string]codec.Endpoint), changed: make(chan struct{})}
}

// set records that node offers service at url. An empty url removes the entry.
func (w *fakeCluster) set(node, service, url string, instance uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.offers[service] == nil {
		w.offers[service] = make(map[string]codec.Endpoint)
	}
	if url == "" {
		delete(w.offers[service], node)
	} else {
		w.offers[service][node] = codec.Endpoint{URL: url, Instance: instance}
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

// A fakeNode is one node's Directory, registered under a unique URL scheme.
type fakeNode struct {
	*fakeCluster
	access.HostField
	name         string
	scheme       string
	unregister   func()
	instance     uint64
	ended        chan struct{}
	advertiseErr error              // the error that Advertise returns
	id           *identity.Identity // nil disables authentication
}

var schemes atomic.Int64

func (w *fakeCluster) node(name string) *fakeNode {
	w.t.Helper()
	c := &fakeNode{fakeCluster: w, name: name, scheme: fmt.Sprintf("fake%d", schemes.Add(1)), ended: make(chan struct{})}
	fakenode.Name(c, name)
	c.instance = uint64(schemes.Load())
	var err error
	if c.unregister, err = sp.RegisterNames(c.scheme, c); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(c.unregister)
	return c
}

func (c *fakeNode) url(name string) string { return c.scheme + "://" + name }

func (c *fakeNode) Name() string     { return c.name }
func (c *fakeNode) BindHost() string { return "127.0.0.1" }

func (c *fakeNode) Advertise(service, endpoint string) error {
	if c.advertiseErr != nil {
		return c.advertiseErr
	}
	if err := codec.ValidEndpoint(endpoint); err != nil {
		return err
	}
	if endpoint[0] == ':' && c.id != nil {
		endpoint = "tls+tcp://127.0.0.1" + endpoint
	} else if endpoint[0] == ':' {
		endpoint = "tcp://127.0.0.1" + endpoint
	}
	c.set(c.name, service, endpoint, c.instance)
	return nil
}

func (c *fakeNode) Withdraw(service string) error {
	c.set(c.name, service, "", 0)
	return nil
}

func (c *fakeNode) Lookup(node, service string) (codec.Endpoint, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at, ok := c.offers[service][node]; ok {
		return at, nil
	}
	return codec.Endpoint{}, errors.New("no such service")
}

func (c *fakeNode) Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) {
		var last map[string]codec.Endpoint
		for ctx.Err() == nil && !isClosed(c.ended) {
			c.mu.Lock()
			set, changed := maps.Clone(c.offers[service]), c.changed
			c.mu.Unlock()
			if last == nil || !maps.Equal(last, set) {
				if last = maps.Clone(set); last == nil {
					last = map[string]codec.Endpoint{}
				}
				if !yield(set) {
					return
				}
			}
			select {
			case <-changed:
			case <-c.ended:
			case <-ctx.Done():
			}
		}
	}
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// listen offers name on a mangos socket.
func (c *fakeNode) listen(s mangos.Socket, name string) mangos.Listener {
	c.t.Helper()
	l, err := s.NewListener(c.url(name), map[string]any{sp.OptionConfig: quiet(sp.Config{})})
	if err != nil {
		c.t.Fatal(err)
	}
	if err := l.Listen(); err != nil {
		c.t.Fatal(err)
	}
	return l
}

// dial makes a mangos socket follow name and waits for the first provider.
func (c *fakeNode) dial(s mangos.Socket, name string) {
	c.t.Helper()
	if err := s.DialOptions(c.url(name), map[string]any{sp.OptionConfig: quiet(sp.Config{})}); err != nil {
		c.t.Fatal(err)
	}
}

// follow makes a mangos socket follow name in the background.
func (c *fakeNode) follow(s mangos.Socket, name string) {
	c.t.Helper()
	if err := s.DialOptions(c.url(name), map[string]any{
		sp.OptionConfig: quiet(sp.Config{}), mangos.OptionDialAsynch: true, mangos.OptionReconnectTime: reconnectDelay,
	}); err != nil {
		c.t.Fatal(err)
	}
}

// A pipeTracker records the dialed pipes of a mangos socket.
type pipeTracker struct {
	mu      sync.Mutex
	nodes   map[string]int // pipe count by remote node
	dialers map[mangos.Dialer]bool
	most    int
}

// watchPipes must be called before the socket dials.
func watchPipes(s mangos.Socket) *pipeTracker {
	p := &pipeTracker{nodes: make(map[string]int), dialers: make(map[mangos.Dialer]bool)}
	_ = s.SetOption(mangos.OptionReconnectTime, reconnectDelay)
	s.SetPipeEventHook(func(e mangos.PipeEvent, mp mangos.Pipe) {
		if mp.Dialer() == nil || e == mangos.PipeEventAttaching {
			return
		}
		v, err := mp.GetOption(sp.OptionNode)
		if err != nil {
			panic(err)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if e == mangos.PipeEventAttached {
			p.dialers[mp.Dialer()] = true
			p.nodes[v.(string)]++
			p.most = max(p.most, p.count())
		} else {
			p.nodes[v.(string)]--
		}
		if p.nodes[v.(string)] == 0 { // checked after both events, since mangos may report Detached first
			delete(p.nodes, v.(string))
		}
	})
	return p
}

func (p *pipeTracker) count() (n int) {
	for _, m := range p.nodes {
		n += m
	}
	return n
}

func (p *pipeTracker) connectedTo(nodes ...string) func() bool {
	return func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		want := make(map[string]int)
		for _, n := range nodes {
			want[n]++
		}
		return maps.Equal(p.nodes, want)
	}
}

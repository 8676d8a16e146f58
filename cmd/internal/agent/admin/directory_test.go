package admin_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// registry is a fake agent that tracks offers as a node does.
type registry struct {
	apitest.Scripted
	mu      sync.Mutex
	offers  map[string]api.Offer
	others  map[string]api.Provider // providers on other nodes
	overdue []string
	changed chan struct{} // closed when something changes
	stopped chan struct{} // closed when the agent stops
}

func newRegistry() *registry {
	return &registry{offers: map[string]api.Offer{}, others: map[string]api.Provider{}, changed: make(chan struct{}), stopped: make(chan struct{})}
}

func (r *registry) change(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
	close(r.changed)
	r.changed = make(chan struct{})
}

func (r *registry) Info(context.Context) (api.Info, error) {
	return api.Info{Name: "self", BindHost: "127.0.0.9"}, nil
}

func (r *registry) Offer(ctx context.Context, o api.Offer) iter.Seq2[api.Provider, error] {
	return func(yield func(api.Provider, error) bool) {
		taken := false
		r.change(func() {
			old, ok := r.offers[o.Service]
			if taken = ok && old.Session != o.Session; !taken {
				r.offers[o.Service] = o
			}
		})
		if taken {
			yield(api.Provider{}, api.NewFault(api.CodeTaken, "", "somebody has it", nil))
			return
		}
		defer r.change(func() {
			if r.offers[o.Service] == o {
				delete(r.offers, o.Service)
			}
		})
		if !yield(api.Provider{}, nil) {
			return
		}
		select {
		case <-ctx.Done():
		case <-r.stopped:
			yield(api.Provider{}, api.NewFault(api.CodeUnreachable, "", "stopping", nil))
		}
	}
}

func (r *registry) Providers(ctx context.Context, service string) iter.Seq2[api.Providers, error] {
	return func(yield func(api.Providers, error) bool) {
		for {
			r.mu.Lock()
			set, overdue, news := maps.Clone(r.others), r.overdue, r.changed
			if o, ok := r.offers[service]; ok {
				set["self"] = api.Provider{URL: "tcp://127.0.0.9" + o.Endpoint, Instance: "ff"}
			}
			r.mu.Unlock()
			select {
			case <-r.stopped: // set may already lack the offers that the shutdown withdrew
			default:
				if !yield(api.Providers{Providers: set, Overdue: overdue}, nil) {
					return
				}
			}
			select {
			case <-news:
			case <-ctx.Done():
				return
			case <-r.stopped:
				yield(api.Providers{}, api.NewFault(api.CodeUnreachable, "", "stopping", nil))
				return
			}
		}
	}
}

func (r *registry) offered(service string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.offers[service].Endpoint
}

// start serves r on the socket at path until stop is called.
func (r *registry) start(t *testing.T, path string) (stop func()) {
	t.Helper()
	s, err := socket.Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	srv := server.Serve(s, r, slog.New(slog.NewTextHandler(io.Discard, nil)))
	return sync.OnceFunc(func() {
		close(r.stopped)
		if err := srv.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
}

// notes records the notices of a Directory.
type notes struct {
	mu    sync.Mutex
	lines []string
}

func (n *notes) add(s string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lines = append(n.lines, s)
}

func (n *notes) has(part string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.lines, func(s string) bool { return strings.Contains(s, part) })
}

func openDirectory(t *testing.T, path string) (*admin.Directory, *notes) {
	t.Helper()
	n := &notes{}
	c := admin.New(path)
	c.Grace = testwait.Limit
	t.Cleanup(c.Close)
	d, err := admin.OpenDirectory(t.Context(), c, n.add)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	return d, n
}

func TestDirectoryKnowsOverdueNodes(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	r.overdue = []string{"node2"}
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	defer r.start(t, path)()
	d, _ := openDirectory(t, path)
	for range d.Providers(t.Context(), "load/respondent") {
		if got := d.Overdue("load/respondent"); len(got) != 1 || got["node2"] == nil {
			t.Errorf("with the first set: got overdue nodes %v, want node2", got)
		}
		r.change(func() { r.overdue = nil })
		testwait.For(t, "node2 is no longer overdue", func() bool { return len(d.Overdue("load/respondent")) == 0 })
		break
	}
}

func TestDirectoryOffers(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	defer r.start(t, path)()
	d, _ := openDirectory(t, path)
	if d.BindHost() != "127.0.0.9" || d.Name() != "self" {
		t.Errorf("got name %q and bind host %q, want self and 127.0.0.9", d.Name(), d.BindHost())
	}
	if err := d.Advertise("prices/pub", ":1"); err != nil {
		t.Fatal(err)
	}
	if got := r.offered("prices/pub"); got != ":1" {
		t.Errorf("the agent offers %q, want :1", got)
	}
	if err := d.Advertise("prices/pub", ":2"); err != nil { // advertising again replaces the offer
		t.Fatal(err)
	}
	if got := r.offered("prices/pub"); got != ":2" {
		t.Errorf("the agent offers %q, want :2", got)
	}

	other, _ := openDirectory(t, path)
	var f *api.Fault
	if err := other.Advertise("prices/pub", ":3"); !errors.As(err, &f) || f.Code != api.CodeTaken || f.Exit != 8 {
		t.Errorf("Advertise by a second process: got %v, want CodeTaken", err)
	}
	if err := other.Withdraw("prices/pub"); err != nil || r.offered("prices/pub") != ":2" {
		t.Errorf("withdrawing another process's offer: got %v, offer %q; want nil, :2", err, r.offered("prices/pub"))
	}
	if err := d.Withdraw("prices/pub"); err != nil {
		t.Error(err)
	}
	testwait.For(t, "it is withdrawn", func() bool { return r.offered("prices/pub") == "" })
	if err := other.Advertise("prices/pub", ":3"); err != nil {
		t.Errorf("after it was withdrawn: %v", err)
	}
	if err := other.Close(); err != nil {
		t.Error(err)
	}
	testwait.For(t, "Close withdraws", func() bool { return r.offered("prices/pub") == "" })
	if err := other.Advertise("prices/pub", ":3"); !errors.As(err, &f) || f.Code != api.CodeCanceled {
		t.Errorf("after Close: got %v, want CodeCanceled", err)
	}
}

func TestDirectoryConcurrentOffersLeaveNothingBehind(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	defer r.start(t, path)()
	d, _ := openDirectory(t, path)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 5 {
				_ = d.Advertise("x/rep", ":1") // another goroutine may withdraw it
				_ = d.Withdraw("x/rep")
			}
		})
	}
	wg.Wait()
	testwait.For(t, "all is withdrawn", func() bool { return r.offered("x/rep") == "" })
}

// sets records the latest set of providers from a Directory.
type sets struct {
	mu   sync.Mutex
	last map[string]codec.Endpoint
	n    int
	done chan struct{}
}

func read(ctx context.Context, d *admin.Directory, service string) *sets {
	s := &sets{done: make(chan struct{})}
	go func() { // exits when ctx is cancelled or d is closed
		defer close(s.done)
		for set := range d.Providers(ctx, service) {
			s.mu.Lock()
			s.last, s.n = set, s.n+1
			s.mu.Unlock()
		}
	}()
	return s
}

func (s *sets) names() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(slices.Sorted(maps.Keys(s.last)), " ")
}

func TestDirectoryTracksProviders(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	defer r.start(t, path)()
	d, _ := openDirectory(t, path)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := read(ctx, d, "prices/pub")
	testwait.For(t, "the first set, which is empty", func() bool { s.mu.Lock(); defer s.mu.Unlock(); return s.n == 1 })
	r.change(func() { r.others["n2"] = api.Provider{URL: "tcp://10.0.0.2:5", Instance: "2a"} })
	testwait.For(t, "n2 appears", func() bool { return s.names() == "n2" })
	if e := s.last["n2"]; e.URL != "tcp://10.0.0.2:5" || e.Instance != 0x2a {
		t.Errorf("got %+v for n2, want tcp://10.0.0.2:5, instance 0x2a", e)
	}
	if err := d.Advertise("prices/pub", ":1"); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "this node appears", func() bool { return s.names() == "n2 self" })
	r.change(func() { delete(r.others, "n2") })
	testwait.For(t, "n2 disappears", func() bool { return s.names() == "self" })
	cancel()
	<-s.done

	s = read(t.Context(), d, "prices/pub")
	testwait.For(t, "a second reader sees it", func() bool { return s.names() == "self" })
	_ = d.Close()
	<-s.done
}

func TestDirectoryLooksUp(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	stop := r.start(t, path)
	defer stop()
	d, _ := openDirectory(t, path)
	if e, err := d.Lookup("n2", "x/rep"); err != nil || e != (codec.Endpoint{URL: "tcp://127.0.0.1:1", Instance: 7}) {
		t.Errorf("got %+v, %v; want tcp://127.0.0.1:1, instance 7", e, err)
	}
	for code, dead := range map[api.Code]bool{api.CodeNodeFailed: true, api.CodeNodeLeft: false, api.CodeNoService: false, api.CodeUnknownNode: false} {
		r.Err = api.NewFault(code, "", "gone", nil)
		_, err := d.Lookup("n2", "x/rep")
		if f, ok := errors.AsType[*api.Fault](err); !ok || f.Code != code || f.NodeFailed() != dead {
			t.Errorf("%s: got %v, want that code with NodeFailed = %v", code, err, dead)
		}
	}
	stop()
	if _, err := d.Lookup("n2", "x/rep"); err == nil || err.(*api.Fault).NodeFailed() {
		t.Errorf("without an agent: got %v, want a fault that does not blame the node", err)
	}
}

func TestDirectoryOutlivesTheAgent(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	r.others["n2"] = api.Provider{URL: "tcp://10.0.0.2:5", Instance: "2a"}
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	stop := r.start(t, path)
	defer stop()
	d, said := openDirectory(t, path)
	d.SetRejoinTime(time.Hour)
	if err := d.Advertise("prices/pub", ":1"); err != nil {
		t.Fatal(err)
	}
	s := read(t.Context(), d, "prices/pub")
	testwait.For(t, "both", func() bool { return s.names() == "n2 self" })

	stop()
	testwait.For(t, "the notice", func() bool { return said.has("retrying") })
	if s.names() != "n2 self" {
		t.Errorf("without the agent: got providers %q, want n2 and self", s.names())
	}
	r = newRegistry()
	r.others["n3"] = api.Provider{URL: "tcp://10.0.0.3:5", Instance: "3a"}
	stop = r.start(t, path)
	defer stop()
	testwait.For(t, "it is offered again", func() bool { return r.offered("prices/pub") == ":1" })
	testwait.For(t, "the notice", func() bool { return said.has("reconnected to the agent") })
	// n2 stays listed, because the new agent may not have discovered it yet.
	testwait.For(t, "n3 appears", func() bool { return s.names() == "n2 n3 self" })
	_ = d.Close()
	<-s.done
}

func TestDirectoryDropsStaleProvidersAfterAgentRestart(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	r.others["n2"] = api.Provider{URL: "tcp://10.0.0.2:5", Instance: "2a"}
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	stop := r.start(t, path)
	defer stop()
	d, _ := openDirectory(t, path)
	d.SetRejoinTime(time.Millisecond)
	s := read(t.Context(), d, "prices/pub")
	testwait.For(t, "n2 is there", func() bool { return s.names() == "n2" })
	stop()
	r = newRegistry()
	stop = r.start(t, path)
	defer stop()
	testwait.For(t, "n2 is gone", func() bool { return s.names() == "" })
	_ = d.Close()
	<-s.done
}

// Another process may take the service first when the agent restarts.
func TestDirectoryRetriesOfferTakenDuringAgentRestart(t *testing.T) {
	t.Parallel()
	r := newRegistry()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	stop := r.start(t, path)
	defer stop()
	d, said := openDirectory(t, path)
	if err := d.Advertise("prices/pub", ":1"); err != nil {
		t.Fatal(err)
	}
	stop()
	r = newRegistry()
	r.offers["prices/pub"] = api.Offer{Session: "another", Service: "prices/pub", Endpoint: ":9"}
	stop = r.start(t, path)
	defer stop()
	testwait.For(t, "the notice", func() bool { return said.has("somebody has it; retrying") })
	r.change(func() { delete(r.offers, "prices/pub") })
	testwait.For(t, "it is offered again", func() bool { return r.offered("prices/pub") == ":1" })
	_ = d.Close()
}

func TestDirectoryWithoutAgent(t *testing.T) {
	t.Parallel()
	c := admin.New(filepath.Join(sockettest.ShortDir(t), "a.sock"))
	_, err := admin.OpenDirectory(t.Context(), c, nil)
	var f *api.Fault
	if !errors.As(err, &f) || f.Code != api.CodeUnreachable {
		t.Errorf("got %v, want CodeUnreachable", err)
	}
}

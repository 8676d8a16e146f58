package agent

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/text/display"
)

// leases tracks the services that other processes advertise through the agent. A lease lasts as long as its Offer
// call, so a crashed process leaves nothing advertised.
type leases struct {
	mu   sync.Mutex
	held map[string]*lease // by service
}

type lease struct {
	session  string
	replaced chan struct{} // closed when a new offer from the same session replaces this one
}

func (a *Agent) Offer(ctx context.Context, o api.Offer) iter.Seq2[api.Provider, error] {
	return func(yield func(api.Provider, error) bool) {
		if o.Shared { // share the port before advertising it, so that peers can connect immediately
			defer a.share(o.Endpoint)()
		}
		l, err := a.lease(o)
		if err != nil {
			yield(api.Provider{}, offerFault(o, err))
			return
		}
		defer a.release(o.Service, l)
		me, err := a.Cluster.Lookup(a.Cluster.Name(), o.Service)
		if err != nil {
			yield(api.Provider{}, offerFault(o, err))
			return
		}
		if !yield(provider(me), nil) {
			return
		}
		select {
		case <-ctx.Done():
		case <-l.replaced:
			yield(api.Provider{}, api.NewFault(api.CodeCanceled, "", "the same process now offers "+display.Word(o.Service)+" at another address", nil))
		case <-a.ctx.Done():
			yield(api.Provider{}, api.Stopping("", hub.ErrStopping))
		}
	}
}

// share makes an endpoint's port reachable through the gossip port until stop is called.
func (a *Agent) share(endpoint string) (stop func()) {
	port, err := strconv.ParseUint(endpoint[strings.LastIndexByte(endpoint, ':')+1:], 10, 16)
	if err != nil {
		return func() {} // Advertise will reject the endpoint
	}
	return a.Cluster.SharePort(uint16(port))
}

func (a *Agent) Router() underlay.Router { return friend.Of(a.Cluster).Router() }

func (a *Agent) lease(o api.Offer) (*lease, error) {
	a.leases.mu.Lock()
	defer a.leases.mu.Unlock()
	old := a.leases.held[o.Service]
	if old == nil || old.session != o.Session {
		if other, err := a.Cluster.Lookup(a.Cluster.Name(), o.Service); err == nil {
			return nil, &takenError{node: a.Cluster.Name(), url: other.URL}
		}
	}
	if err := a.Cluster.Advertise(o.Service, o.Endpoint); err != nil {
		return nil, err
	}
	if old != nil {
		close(old.replaced)
	}
	l := &lease{session: o.Session, replaced: make(chan struct{})}
	a.leases.held[o.Service] = l
	return l, nil
}

func (a *Agent) release(service string, l *lease) {
	a.leases.mu.Lock()
	defer a.leases.mu.Unlock()
	if a.leases.held[service] != l {
		return
	}
	delete(a.leases.held, service)
	if a.ctx.Err() == nil {
		_ = a.Cluster.Withdraw(service) // fails only if the node has shut down
	}
}

func (a *Agent) Providers(ctx context.Context, service string) iter.Seq2[api.Providers, error] {
	return func(yield func(api.Providers, error) bool) {
		if err := valid.Service(service); err != nil {
			yield(api.Providers{}, api.NewFault(api.CodeUsage, "", err.Error(), err))
			return
		}
		both, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(a.ctx, cancel)()
		for set := range a.Cluster.Providers(both, service) {
			out := api.Providers{Providers: make(map[string]api.Provider, len(set))}
			for node, e := range set {
				out.Providers[node] = provider(e)
			}
			out.Overdue = slices.Sorted(maps.Keys(a.Cluster.Overdue(service)))
			if !yield(out, nil) {
				return
			}
		}
		if ctx.Err() == nil {
			yield(api.Providers{}, api.Stopping("", hub.ErrStopping))
		}
	}
}

func (a *Agent) Lookup(ctx context.Context, node, service string) (api.Provider, error) {
	e, err := await.Fetched(ctx, a.Cluster, node, func() (cluster.Endpoint, error) { return a.Cluster.Lookup(node, service) })
	if err == nil {
		return provider(e), nil
	}
	f := explain(ctx, senderOf(a.Cluster), "lookup", api.SendOptions{Node: node}, err)
	if errors.Is(err, cluster.ErrNoService) {
		f = api.Explain(f.Code, "", "the node is alive but does not offer that service", api.Advise("%s shows what it offers", api.Command("addr "+display.Word(node))), err)
	}
	return api.Provider{}, f.Prefixed(fmt.Sprintf("%s at %s cannot be reached: ", display.Word(service), display.Word(node)))
}

func provider(e cluster.Endpoint) api.Provider {
	return api.Provider{URL: e.URL, Instance: strconv.FormatUint(e.Instance, 16)}
}

type takenError struct{ node, url string }

func (e *takenError) Error() string {
	return fmt.Sprintf("%s already offers it at %s", display.Word(e.node), display.Word(e.url))
}

func offerFault(o api.Offer, err error) *api.Fault {
	var (
		taken *takenError
		name  *codec.NameError
		limit *codec.LimitError
	)
	what := "offering " + display.Word(o.Service) + " failed: "
	switch {
	case errors.As(err, &taken):
		return api.NewFault(api.CodeTaken, "", what+taken.Error()+
			"; stop the program that offers it, choose another name, or offer it on another node", err)
	case errors.As(err, &name):
		return api.NewFault(api.CodeUsage, "", what+name.Error(), err)
	case errors.As(err, &limit):
		return api.NewFault(api.CodeTooLarge, "", fmt.Sprintf(
			"%sthe %s would be %d bytes, and the limit is %d; offer fewer or shorter names on this node, or delete tags",
			what, limit.What, limit.Size, limit.Limit), err)
	case errors.Is(err, cluster.ErrClosed):
		return api.Stopping("", err)
	}
	return api.NewFault(api.CodeInternal, "", what+err.Error(), err)
}

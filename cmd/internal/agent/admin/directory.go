package admin

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"maps"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	offerTimeout  = 5 * time.Second  // for the agent to accept an offer
	lookupTimeout = 1 * time.Second  // for the agent to answer a lookup
	rejoinGrace   = 10 * time.Second // for a restarted agent to find its cluster again
)

// Directory is the sp.Node of a process that is not a node: it looks up and advertises
// services through an agent. Its methods may be called concurrently.
//
// A Directory survives a restart of the agent and then advertises its services again. It keeps the known providers
// during the outage, and for ten more seconds while the new instance rejoins.
type Directory struct {
	access.HostField

	client   *Client
	name     string
	bindHost string
	identity *identity.Identity // the agent's identity, or nil
	session  string
	report   func(string)
	rejoin   time.Duration // rejoinGrace, shorter in tests

	ctx     context.Context // cancelled by Close
	cancel  context.CancelFunc
	running sync.WaitGroup

	shared sync.Map // *sharedListener by port

	mu      sync.Mutex
	offers  map[string]*offering
	overdue map[string][]string // the nodes that Overdue reports, by service
	outage  bool                // an outage has been reported, and the recovery has not
}

var _ wiring.FailedNode = (*api.Fault)(nil) // package sp detects this in the errors of a Directory

type offering struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// OpenDirectory returns the Directory of the agent behind c, or a *Fault. c must outlive the Directory.
//
// report is called with a message for the user when the agent becomes unreachable, is reachable again, or rejects a
// service that it previously accepted. It must not block.
func OpenDirectory(ctx context.Context, c *Client, report func(string)) (*Directory, error) {
	info, err := c.Info(ctx)
	if err != nil {
		return nil, err
	}
	if info.Restricted {
		const text = "permission denied: an SP socket uses the node's key and ports, which only the agent's user and root may do; repeat the command with sudo"
		return nil, api.NewFault(api.CodeForbidden, "", text, nil)
	}
	d := &Directory{client: c, name: info.Name, bindHost: info.BindHost, session: rand.Text(), report: report, rejoin: rejoinGrace, offers: make(map[string]*offering)}
	d.overdue = make(map[string][]string)
	if info.Identity != nil {
		if err := d.loadIdentity(ctx, info.Identity.Dir); err != nil {
			return nil, err
		}
	}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	if d.identity != nil {
		d.keepIdentity()
	}
	*access.HostOf(d) = access.Host{Name: d.name, Identity: d.identity, Binding: bindingOf(info), Router: router{d}, Overdue: d.Overdue}
	return d, nil
}

// Close withdraws all services and stops all Providers iterations. It always returns nil, and may be called more than
// once.
func (d *Directory) Close() error {
	d.mu.Lock() // keeps goroutines from being added to d.running after the cancellation
	d.cancel()
	d.mu.Unlock()
	d.running.Wait()
	return nil
}

func (d *Directory) Name() string { return d.name }

// BindHost is the IP address, or wildcard, that services of the agent's node listen on.
func (d *Directory) BindHost() string { return d.bindHost }

// bindingOf gives this process's SP names the source address and the protection of the agent's own sockets.
func bindingOf(agent api.Info) (b underlay.Binding) {
	b.Addr, _ = netip.ParseAddr(agent.BindHost)
	b.Private = agent.Identity == nil && !agent.Insecure && localuser.Supported
	b.UID = os.Geteuid()
	if gossip, err := netip.ParseAddrPort(agent.Addr); err == nil && b.Private && b.UID == 0 { // root may use any user's agent
		b.UID, _ = localuser.OfListener(gossip) // on error, only root is admitted
	}
	return b
}

// Advertise offers service until Withdraw or Close is called or this process exits. endpoint is a URL, or ":PORT" on
// the agent's host. The offer replaces any earlier offer of service by this Directory.
//
// The error is a *Fault, with CodeTaken if another process offers service on this node, or CodeUnreachable if the
// agent is down.
func (d *Directory) Advertise(service, endpoint string) error {
	_ = d.Withdraw(service)
	ctx, cancel := context.WithCancel(d.ctx)
	o := &offering{cancel: cancel, done: make(chan struct{})}
	d.mu.Lock()
	if d.ctx.Err() != nil || d.offers[service] != nil {
		d.mu.Unlock()
		cancel()
		return withdrawn(service)
	}
	d.offers[service] = o
	first := make(chan error, 1)
	d.running.Add(1)
	d.mu.Unlock()
	go func() { // stopped by Withdraw or Close
		defer d.running.Done()
		defer close(o.done)
		d.hold(ctx, api.Offer{Session: d.session, Service: service, Endpoint: endpoint, Shared: d.isShared(endpoint)}, first)
		select {
		case first <- withdrawn(service): // withdrawn before the agent responded
		default:
		}
	}()
	timer := time.NewTimer(offerTimeout)
	defer timer.Stop()
	var err error
	select {
	case err = <-first:
		if err == nil {
			return nil
		}
	case <-timer.C:
		err = api.NewFault(api.CodeUnreachable, "", "offering "+strconv.Quote(service)+" failed: the agent at "+d.client.Path()+" does not respond; it may be stopped or overloaded", nil)
	}
	d.forget(service, o)
	return err
}

func withdrawn(service string) *api.Fault {
	return api.NewFault(api.CodeCanceled, "", "offering "+strconv.Quote(service)+" failed: it was withdrawn or offered again concurrently", nil)
}

// Withdraw cancels the offer of service, if there is one. It does not wait for the agent.
func (d *Directory) Withdraw(service string) error {
	d.mu.Lock()
	o := d.offers[service]
	d.mu.Unlock()
	if o != nil {
		d.forget(service, o)
	}
	return nil
}

func (d *Directory) forget(service string, o *offering) {
	o.cancel()
	<-o.done
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.offers[service] == o {
		delete(d.offers, service)
	}
}

// hold keeps o advertised until ctx is done. It sends the result of the first attempt to first, and returns if that
// attempt fails.
func (d *Directory) hold(ctx context.Context, o api.Offer, first chan<- error) {
	accepted := false
	d.keepConnected(ctx, func(connected func()) (bool, error) {
		for _, err := range d.client.Offer(ctx, o) {
			if err != nil {
				if !accepted {
					first <- err
				}
				return accepted, err
			}
			connected()
			if !accepted {
				accepted = true
				first <- nil
			}
		}
		return true, nil
	})
}

// Providers yields the set of nodes that offer service, initially and after each change, until ctx is done or the
// Directory is closed. The last set stays valid while the agent is unreachable.
func (d *Directory) Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer context.AfterFunc(d.ctx, cancel)()
		sets := make(chan view)
		done := make(chan struct{})
		go func() {
			defer close(done)
			d.watchProviders(ctx, service, sets)
		}()
		defer func() { cancel(); <-done }()
		var shown, known, kept map[string]codec.Endpoint
		var rejoined <-chan time.Time
		for {
			select {
			case v := <-sets:
				if v.first && shown != nil {
					kept, rejoined = shown, time.After(d.rejoin)
				}
				known = v.set
			case <-rejoined:
				kept, rejoined = nil, nil
			case <-ctx.Done():
				return
			}
			next := make(map[string]codec.Endpoint, len(known)+len(kept))
			maps.Copy(next, kept)
			maps.Copy(next, known)
			if shown != nil && maps.Equal(shown, next) {
				continue
			}
			shown = next
			if !yield(maps.Clone(next)) {
				return
			}
		}
	}
}

// Overdue returns the nodes that are missing from the latest set of Providers because the agent could not fetch their
// services.
func (d *Directory) Overdue(service string) map[string]error {
	d.mu.Lock()
	defer d.mu.Unlock()
	overdue := make(map[string]error)
	for _, node := range d.overdue[service] {
		overdue[node] = await.ErrNotFetched
	}
	return overdue
}

func (d *Directory) setOverdue(service string, nodes []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(nodes) == 0 {
		delete(d.overdue, service)
	} else {
		d.overdue[service] = nodes
	}
}

// Lookup returns the endpoint at which node offers service. The error is a *Fault, whose NodeFailed method reports
// whether the node has failed. If the agent does not respond within a second, the code is CodeUnreachable.
func (d *Directory) Lookup(node, service string) (codec.Endpoint, error) {
	ctx, cancel := context.WithTimeout(d.ctx, lookupTimeout)
	defer cancel()
	at, err := d.client.Lookup(ctx, node, service)
	if err != nil {
		return codec.Endpoint{}, err
	}
	return endpointOf(at)
}

// view is a set of providers. first marks the first set after connecting.
type view struct {
	set   map[string]codec.Endpoint
	first bool
}

func endpointOf(p api.Provider) (codec.Endpoint, error) {
	instance, err := strconv.ParseUint(p.Instance, 16, 64)
	if err != nil {
		return codec.Endpoint{}, api.NewFault(api.CodeInternal, "", "the agent reported an invalid instance "+strconv.Quote(p.Instance)+`; check its version with "parley info"`, err)
	}
	return codec.Endpoint{URL: p.URL, Instance: instance}, nil
}

func (d *Directory) watchProviders(ctx context.Context, service string, sets chan<- view) {
	d.keepConnected(ctx, func(connected func()) (bool, error) {
		first := true
		for p, err := range d.client.Providers(ctx, service) {
			if err != nil {
				return true, err
			}
			connected()
			v := view{first: first, set: make(map[string]codec.Endpoint, len(p.Providers))}
			for node, at := range p.Providers {
				e, err := endpointOf(at)
				if err != nil {
					return true, err
				}
				v.set[node] = e
			}
			first = false
			d.setOverdue(service, p.Overdue)
			select {
			case sets <- v:
			case <-ctx.Done():
				return false, nil
			}
		}
		return true, nil
	})
}

// keepConnected wraps agentconn.Reconnect, and reports each outage of the agent and each rejection once.
func (d *Directory) keepConnected(ctx context.Context, try func(connected func()) (again bool, err error)) {
	rejectionReported := false
	_ = agentconn.Reconnect(ctx, func(connected func()) (bool, error) { // errors are reported inside the callback
		again, err := try(func() {
			connected()
			rejectionReported = false
			d.reportRecovery()
		})
		if !again || ctx.Err() != nil {
			return false, nil
		}
		if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnreachable {
			d.reportOutage(f)
		} else if err != nil && !rejectionReported {
			rejectionReported = true
			d.reportRecovery()
			d.report(err.Error() + "; retrying")
		}
		return true, nil
	})
}

func (d *Directory) reportOutage(f *api.Fault) {
	d.mu.Lock()
	reported := d.outage
	d.outage = true
	d.mu.Unlock()
	if !reported {
		d.report(f.Message + "; retrying")
	}
}

func (d *Directory) reportRecovery() {
	d.mu.Lock()
	reported := d.outage
	d.outage = false
	d.mu.Unlock()
	if reported {
		d.report("reconnected to the agent")
	}
}

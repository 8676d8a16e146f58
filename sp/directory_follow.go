package sp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A following keeps a socket connected to all providers of one name.
type following struct {
	s       *Socket
	dir     Directory
	cfg     Config // the socket's configuration, with the identity of dir
	service string
	node    string // if not empty, connect only to this node
	after   string // if not empty, connect only to nodes with a higher name
	ctx     context.Context
	end     context.CancelCauseFunc
	warning *time.Timer
	listed  bool // the Directory has yielded the providers at least once; guarded by Socket.mu

}

// Follow connects in the background to all current and future providers of name; see [ServiceName].
// Connections are made and retried as with Dial.
//
// A provider that fails or restarts is disconnected immediately. A provider that leaves, moves or withdraws
// the name receives no new messages but can finish its work. If the directory is closed, the socket keeps the
// last known providers.
//
// The socket logs a name that has had no provider for ten seconds. A cluster member that advertises the name
// at a URL other than tcp:// or tls+tcp:// is logged and not dialed.
//
// Errors: *codec.NameError, ErrClosed.
func (s *Socket) Follow(dir Directory, name string) error { return s.follow(dir, "", "", name) }

// FollowNode is like Follow, but connects only to the given node's offer of name.
func (s *Socket) FollowNode(dir Directory, node, name string) error {
	if err := codec.ValidName(node); err != nil {
		return fmt.Errorf("sp: %w", err)
	}
	return s.follow(dir, node, "", name)
}

func (s *Socket) follow(dir Directory, node, after, name string) error {
	service, err := serviceOf(name, s.role.info, true)
	if err != nil {
		return err
	}
	s.endpoints.Lock()
	defer s.endpoints.Unlock()
	if s.isDraining() {
		return callError("follow", service, ErrClosed)
	}
	cfg := s.cfg.withNodeOf(dir)
	cfg.followed, cfg.wired().Service = name, service
	f := &following{s: s, dir: dir, cfg: cfg, service: service, node: node, after: after}
	f.ctx, f.end = context.WithCancelCause(s.dialCtx)
	s.mu.Lock()
	s.followings = append(s.followings, f)
	s.mu.Unlock()
	s.wg.Go(f.run)
	return nil
}

func (f *following) run() {
	defer func() { stop(f.warning) }()
	known := providers{}
	for set := range f.dir.Providers(f.ctx, f.service) {
		if f.ctx.Err() != nil {
			return
		}
		set = selectProviders(set, f.node, f.after)
		known.reconcile(set, f.dial)
		f.markListed()
		f.warnWhileUnoffered(len(set))
	}
	f.markListed() // unblocks waiters even if the Directory yielded nothing
}

const noProviderDelay = 10 * time.Second

// warnWhileUnoffered logs one warning for each long period without a provider. Otherwise, a call without a deadline
// would wait silently for a misspelled name.
func (f *following) warnWhileUnoffered(providers int) {
	switch {
	case providers > 0 || f.after != "": // after Join, the node with the highest name has nobody to dial
		stop(f.warning)
		f.warning = nil
	case f.warning == nil:
		f.warning = time.AfterFunc(noProviderDelay, func() {
			f.cfg.Logger.Warn("sp: waiting for a provider; check the name and its role", "err", f.errUnoffered(), "waited", noProviderDelay)
		})
	}
}

func (f *following) markListed() {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	f.listed = true
	f.s.changed.Notify()
}

// selectProviders returns the providers to dial. self is this node's name after Socket.join, and otherwise "". If only
// is set, just that node is selected, unless it is self. Otherwise, the nodes whose names sort after self are selected.
func selectProviders[T any](set map[string]T, only, self string) map[string]T {
	wanted := make(map[string]T, len(set))
	for node, at := range set {
		if only == node && node != self || only == "" && node > self {
			wanted[node] = at
		}
	}
	return wanted
}

// providers holds the followed providers of a name, keyed by node.
type providers map[string]provider

type provider struct {
	at   codec.Endpoint
	drop func()
}

func (known providers) reconcile(wanted map[string]codec.Endpoint, dial func(string, codec.Endpoint) (drop func())) {
	for node, p := range known {
		if at, ok := wanted[node]; !ok || at != p.at {
			p.drop()
			delete(known, node)
		}
	}
	for node, at := range wanted {
		if _, ok := known[node]; !ok {
			known[node] = provider{at, dial(node, at)}
		}
	}
}

func (f *following) dial(node string, where codec.Endpoint) (drop func()) {
	addr, err := parseOffered(where.URL, f.cfg.TLS) // members may advertise only tcp and tls+tcp addresses
	if err != nil && f.cfg.Identity != nil && strings.HasPrefix(where.URL, schemeTCP+"://") {
		err = &URLError{where.URL, "the provider offers it without TLS and cannot be authenticated; to connect anyway, dial the address directly"}
	}
	if err != nil { // not retried until the provider advertises another address
		f.s.log.Warn("sp: cannot connect to a provider", "service", f.service, "node", node, "err", err)
	}
	d := &dialing{url: where.URL, addr: addr, cfg: f.cfg, node: node, of: f, err: err}
	d.cfg.Node = node
	f.s.startDialing(f.ctx, d)
	return func() { d.drop(f.isDead(node, where)) }
}

// isDead reports whether the provider's node has failed or restarted. A node that leaves or withdraws the name does
// not count, because it may still be replying.
func (f *following) isDead(node string, was codec.Endpoint) bool {
	now, err := f.dir.Lookup(node, f.service)
	if err == nil {
		return now.Instance != was.Instance
	}
	var failed wiring.FailedNode
	return errors.As(err, &failed) && failed.NodeFailed()
}

type offer struct {
	dir     Directory
	service string
}

// Offer listens on a free port on the directory's host and advertises it as name; see [ServiceName]. Close and
// Shutdown withdraw the name.
//
// A node has one endpoint per name and role, so Offer replaces any earlier offer. If dir is a [Node], closing
// the earlier socket does not affect the new offer.
//
// Errors: *codec.NameError, ErrClosed, or an error from the directory or the operating system.
func (s *Socket) Offer(dir Directory, name string) (bound string, err error) {
	service, err := serviceOf(name, s.role.info, false)
	if err != nil {
		return "", err
	}
	cfg := s.cfg.withNodeOf(dir)
	cfg.offered = name
	url := cfg.scheme() + "://" + net.JoinHostPort(dir.BindHost(), "0")
	addr, err := parseURL(url, true, cfg.TLS)
	if err != nil {
		return "", fmt.Errorf("sp: offer %s: %w", service, err)
	}
	s.endpoints.Lock()
	defer s.endpoints.Unlock()
	l, err := s.listenLocked(addr, cfg)
	if err != nil {
		return "", callError("offer "+service+" at", url, err)
	}
	if err := dir.Advertise(service, advertisedEndpoint(dir, l.url)); err != nil {
		s.removeListener(l)
		return "", callError("offer "+service+" at", l.url, err)
	}
	l.offer = &offer{dir, service}
	return l.url, nil
}

func portOf(url string) string { return url[strings.LastIndexByte(url, ':'):] }

func (s *Socket) withdraw(which func() []*listener) (offered bool) {
	var err error
	s.endpoints.Lock()
	for _, l := range which() {
		if o := l.offer; o != nil && !o.isReplaced(l.url) {
			if failed := o.dir.Withdraw(o.service); failed != nil {
				err = errors.Join(err, fmt.Errorf("%s: %w", o.service, failed))
			}
		}
		offered, l.offer = offered || l.offer != nil, nil
	}
	s.endpoints.Unlock()
	if err != nil {
		s.log.Debug("sp: cannot withdraw a name", "err", err)
	}
	return offered
}

// isReplaced reports whether another socket on this node has since offered the same service. bound is the address of
// the original listener.
func (o offer) isReplaced(bound string) bool {
	now, err := o.dir.Lookup(access.HostOf(o.dir).Name, o.service)
	return err == nil && portOf(now.URL) != portOf(bound)
}

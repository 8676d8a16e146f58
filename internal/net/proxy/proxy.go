// Package proxy makes a node's connections through an HTTP proxy, using CONNECT. [Proxy.Network] is the network of
// such a node, and [Proxy.Lookup] resolves its seeds. No error or value of this package prints the password.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// authBackoff is how long dials fail without contacting the proxy after it has rejected the password. Otherwise, a
// leaf without a home would cause several failed logins per second.
const authBackoff = 10 * time.Second

// Proxy is a client for one proxy. Its methods are safe for concurrent use.
type Proxy struct {
	address Address
	noProxy Exclusions
	inner   underlay.Network
	lookup  Lookup

	mu         sync.Mutex
	names      map[netip.Addr]name
	rejections map[string]rejection // by target; kept for authBackoff
}

// New returns a client for the proxy at address. inner and lookup are the host's network and resolver.
func New(address Address, noProxy Exclusions, inner underlay.Network, lookup Lookup) *Proxy {
	return &Proxy{
		address: address, noProxy: noProxy, inner: inner, lookup: lookup,
		names: make(map[netip.Addr]name), rejections: make(map[string]rejection),
	}
}

// Network returns a wrapper of the host's network whose dials go through the proxy and return an *underlay.Spliced.
// Loopback, the host's own networks and the exclusions are dialed directly. The result implements underlay.Machine or
// Host if the host's network does.
func (p *Proxy) Network() underlay.Network {
	plain := network{p.inner, p}
	inner, host := underlay.MachineOf(p.inner), underlay.HostOf(p.inner)
	switch {
	case inner != nil && host != nil:
		return struct {
			machine
			underlay.Host
		}{machine{plain, inner}, host}
	case inner != nil:
		return machine{plain, inner}
	case host != nil:
		return struct {
			network
			underlay.Host
		}{plain, host}
	}
	return plain
}

type network struct {
	underlay.Network
	proxy *Proxy
}

func (n network) DialContext(ctx context.Context, address string) (net.Conn, error) {
	to, err := n.proxy.resolve(ctx, address)
	if err != nil {
		return nil, err
	}
	if n.proxy.isDirect(to) {
		return n.Network.DialContext(ctx, address)
	}
	return n.proxy.dial(ctx, to)
}

type machine struct {
	network
	underlay.Machine
}

var errOwnPort = errors.New("a connection through a proxy cannot use a specific source port")

func (m machine) DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error) {
	switch {
	case m.proxy.isDirect(to):
		return m.Machine.DialFrom(ctx, local, to)
	case local.Port() != 0:
		return nil, errOwnPort
	}
	return m.proxy.dial(ctx, to)
}

func (p *Proxy) isDirect(to netip.AddrPort) bool {
	ip := to.Addr().Unmap()
	if placeholders.Contains(ip) {
		return false
	}
	return !ip.IsGlobalUnicast() || underlay.IsOnLink(p.inner, ip) || p.noProxy.match(p.nameOf(ip).host, ip, to.Port())
}

// dial connects through the proxy. It prefers to request the IP address, since a DNS name may resolve to several
// nodes, and requests the name only if the proxy needs it.
func (p *Proxy) dial(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	known := p.nameOf(to.Addr())
	byName := net.JoinHostPort(known.host, strconv.Itoa(int(to.Port())))
	switch {
	case known.needed && p.noProxy.match(known.host, netip.Addr{}, to.Port()):
		return nil, fmt.Errorf("this host cannot resolve %s, and NO_PROXY excludes it from the proxy; correct the name, or remove it from NO_PROXY", known.host)
	case known.needed:
		return p.dialAs(ctx, byName)
	case placeholders.Contains(to.Addr()):
		return nil, errUnknownPlaceholder
	}
	conn, err := p.dialAs(ctx, netip.AddrPortFrom(to.Addr().WithZone(""), to.Port()).String())
	if failed, ok := err.(*Error); !ok || failed.Status != statusForbidden || known.host == "" {
		return conn, err
	}
	// Retry with the name, because proxy rules often allow only listed domains.
	conn, err = p.dialAs(ctx, byName)
	if err == nil {
		p.remember(to.Addr(), name{host: known.host, needed: true})
	}
	return conn, err
}

// dialAs calls connect, unless the proxy has recently rejected the password for target. Rejections are tracked per
// target, because the proxy may accept the credentials for other targets.
func (p *Proxy) dialAs(ctx context.Context, target string) (net.Conn, error) {
	if err := p.recentRejection(target); err != nil {
		return nil, err
	}
	conn, err := p.connect(ctx, target)
	if failed, ok := err.(*Error); ok && failed.isAuthFailure() {
		p.noteRejection(failed)
	}
	if err != nil {
		return nil, err
	}
	return conn, nil
}

type rejection struct {
	err error
	at  time.Time
}

func (p *Proxy) recentRejection(target string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.rejections, func(_ string, r rejection) bool { return time.Since(r.at) >= authBackoff })
	return p.rejections[target].err
}

func (p *Proxy) noteRejection(err *Error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rejections[err.Target] = rejection{err, time.Now()}
}

const LeafReason = wiretext.LeafBehindProxy

package proxy

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Behind a proxy, the host's resolver often cannot resolve external names, but a node works only with IP addresses.
// Such a name therefore gets a placeholder address, which a dial translates back to the name.

// placeholders is the discard prefix of RFC 6666, so no real node has such an address.
var placeholders = netip.MustParsePrefix("100::/64")

var errUnknownPlaceholder = errors.New("the address is a placeholder for a DNS name that is no longer a seed")

const (
	lookupTimeout = time.Second // for the host's resolver, which may not respond
	maxNames      = 4096        // beyond this, a new address evicts a random one
)

type Lookup = func(ctx context.Context, network, host string) ([]netip.Addr, error)

type name struct {
	host   string
	needed bool // the proxy must be given the name instead of the address
}

// Lookup resolves host with the local resolver. If that fails, it returns a placeholder address derived from the name.
func (p *Proxy) Lookup(ctx context.Context, network, host string) ([]netip.Addr, error) {
	if strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' }) { // host is inserted into an HTTP request
		return nil, fmt.Errorf("%.100q is not a host name", host)
	}
	brief, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := p.lookup(brief, network, host)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil || len(ips) == 0 {
		ips = []netip.Addr{placeholderFor(host)}
	}
	for _, ip := range ips {
		p.remember(ip.Unmap(), name{host: host, needed: placeholders.Contains(ip)})
	}
	return ips, nil
}

func placeholderFor(host string) netip.Addr {
	ip, sum := placeholders.Addr().As16(), sha256.Sum256([]byte(host))
	copy(ip[8:], sum[:])
	return netip.AddrFrom16(ip)
}

// resolve returns the first address of "host:port". The endpoint of a service may have a DNS name.
func (p *Proxy) resolve(ctx context.Context, address string) (netip.AddrPort, error) {
	if to, err := netip.ParseAddrPort(address); err == nil {
		return to, nil
	}
	host, digits, _ := net.SplitHostPort(address)
	port, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("%.100q is not host:port", address)
	}
	ips, err := p.Lookup(ctx, "ip", host)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(ips[0].Unmap(), uint16(port)), nil
}

func (p *Proxy) remember(ip netip.Addr, n name) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, known := p.names[ip]; !known && len(p.names) >= maxNames {
		for other := range p.names {
			delete(p.names, other)
			break
		}
	}
	p.names[ip] = n
}

func (p *Proxy) nameOf(ip netip.Addr) name {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.names[ip]
}

package roster

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// Hosts lists the hosts, other than its own, at which an instance may offer services.
type Hosts struct {
	Any      bool
	Networks []netip.Prefix
	Domains  []string
}

func (r *Record) Allows(endpoint string) bool {
	if endpoint == "" || endpoint[0] == ':' {
		return true
	}
	host := codec.Endpoint{URL: endpoint}.Host()
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return r.hosts.allowsName(host)
	}
	addr = addr.Unmap()
	return addr == r.FirstAddr.Addr() || addr == r.Addr.Addr() || r.hosts.allowsAddr(addr)
}

func (h *Hosts) allowsAddr(addr netip.Addr) bool {
	return h != nil && (h.Any || slices.ContainsFunc(h.Networks, func(p netip.Prefix) bool { return p.Contains(addr) }))
}

func (h *Hosts) allowsName(name string) bool {
	return h != nil && (h.Any || slices.ContainsFunc(h.Domains, func(domain string) bool { return inDomain(name, domain) }))
}

func inDomain(name, domain string) bool {
	canonical := func(s string) string { return "." + strings.ToLower(strings.TrimSuffix(s, ".")) }
	return strings.HasSuffix(canonical(name), canonical(domain))
}

func Rehost(endpoint string, from, to netip.Addr) string {
	host := codec.Endpoint{URL: endpoint}.Host()
	if addr, err := netip.ParseAddr(host); err != nil || addr != from {
		return endpoint
	}
	start := 0
	if scheme, _, isURL := strings.Cut(endpoint, "://"); isURL {
		start = len(scheme) + len("://")
	}
	rest, found := strings.CutPrefix(endpoint[start:], inBrackets(host))
	if !found {
		return endpoint
	}
	return endpoint[:start] + inBrackets(to.String()) + rest
}

func inBrackets(addr string) string {
	if strings.Contains(addr, ":") {
		return "[" + addr + "]"
	}
	return addr
}

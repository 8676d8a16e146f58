package proxy

import (
	"cmp"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Exclusions are the destinations that are dialed without the proxy. The zero value excludes nothing.
type Exclusions []string

// ExclusionsFromEnvironment reads NO_PROXY, or no_proxy if that is empty, with the syntax that net/http accepts.
// The value is a comma-separated list of these entries:
//
//   - an IP address, or a range in CIDR notation
//   - a domain, which matches itself and its subdomains, or only its subdomains if it starts with "." or "*."
//   - "*", which matches everything
//
// An address or domain may have a port. A malformed entry matches nothing, because other programs share the variable.
func ExclusionsFromEnvironment() Exclusions {
	return parseExclusions(cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")))
}

func parseExclusions(list string) Exclusions {
	return strings.FieldsFunc(strings.ToLower(list), func(r rune) bool { return r == ',' || r <= ' ' })
}

// match reports whether a destination is excluded. Either its DNS name or its address may be unknown.
func (all Exclusions) match(host string, ip netip.Addr, port uint16) bool {
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	return slices.ContainsFunc(all, func(entry string) bool { return matchEntry(entry, host, ip.WithZone(""), port) })
}

func matchEntry(entry, host string, ip netip.Addr, port uint16) bool {
	if entry == "*" {
		return true
	}
	if prefix, err := netip.ParsePrefix(entry); err == nil {
		return prefix.Contains(ip)
	}
	if entryHost, entryPort, err := net.SplitHostPort(entry); err == nil {
		if entryPort != "" && entryPort != strconv.Itoa(int(port)) {
			return false
		}
		entry = entryHost
	}
	if addr, err := netip.ParseAddr(entry); err == nil {
		return addr.Unmap() == ip
	}
	return host != "" && matchDomain(strings.TrimSuffix(entry, "."), host)
}

func matchDomain(domain, host string) bool {
	if strings.HasPrefix(domain, "*.") || strings.HasPrefix(domain, ".") {
		return strings.HasSuffix(host, strings.TrimPrefix(domain, "*"))
	}
	return host == domain || strings.HasSuffix(host, "."+domain)
}

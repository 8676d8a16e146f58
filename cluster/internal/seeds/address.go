// Package seeds parses and resolves user-supplied addresses, and tracks the status of a node's seeds.
//
// The error for a malformed address completes a sentence about that address, as in "has no host".
package seeds

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/redact"
)

const resolveTimeout = 5 * time.Second

// Lookup has the signature of net.Resolver.LookupNetIP, so that tests can replace it.
type Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

// HostPort is a parsed but unresolved address.
type HostPort struct {
	Host string     // may be empty; without brackets
	ip   netip.Addr // valid if Host is a literal IP address
	Port int
}

func (h HostPort) IsName() bool { return h.Host != "" && !h.ip.IsValid() }

func ParseRemote(text string, defaultPort int) (HostPort, error) {
	h, err := ParseHostPort(text, defaultPort)
	switch {
	case err != nil:
	case h.Host == "":
		err = errors.New("has no host")
	case h.Port == 0:
		err = errors.New("has port 0, which cannot be dialed")
	case h.ip.IsValid():
		err = CheckHost(h.ip)
	}
	return h, err
}

// ParseHostPort parses host:port, host, :port, and IPv6 addresses with or without brackets.
func ParseHostPort(s string, defaultPort int) (HostPort, error) {
	fault := func(format string, args ...any) (HostPort, error) {
		return HostPort{}, fmt.Errorf(format, args...)
	}
	host, port := s, ""
	switch colons := strings.Count(s, ":"); {
	case strings.Contains(s, "://"):
		return fault("includes a scheme; use host:port")
	case strings.ContainsAny(s, `"'`):
		return fault("contains quotes; remove them")
	case s != strings.TrimSpace(s):
		return fault("begins or ends with whitespace; remove it")
	case strings.ContainsAny(s, ",; "):
		return fault("is a list; give each address separately")
	case strings.Contains(s, "/"):
		return fault("contains a slash; use host:port, without a prefix length or path")
	case strings.HasPrefix(s, "-"):
		return fault("looks like a flag; the address before it is missing")
	case s != "" && len(s) <= 5 && strings.Trim(s, "0123456789") == "":
		return fault("is a port without a host; use host:%s", s)
	case strings.HasPrefix(s, "["):
		var closed bool
		if host, port, closed = strings.Cut(s[1:], "]"); !closed {
			return fault("has no closing bracket")
		}
		if port != "" && port[0] != ':' {
			return fault("has %.40q after the bracket", port)
		}
		if ip, err := netip.ParseAddr(host); err != nil || !ip.Is6() {
			return fault("has no IPv6 address in its brackets")
		}
	case colons == 1:
		i := strings.IndexByte(s, ':')
		host, port = s[:i], s[i:]
	case colons > 1:
		if _, err := netip.ParseAddr(s); err != nil {
			if first, _, _ := strings.Cut(s, ":"); strings.Contains(first, ".") {
				return fault("has more than one colon; use host:port")
			}
			return fault("is not an IPv6 address; to add a port, use [address]:port")
		}
	}
	out := HostPort{Host: host, Port: defaultPort}
	if port != "" {
		n, err := strconv.ParseUint(port[1:], 10, 16)
		if err != nil {
			return fault("has no port number from 0 to 65535 after the colon")
		}
		out.Port = int(n)
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		if ip.Zone() != "" {
			return fault("has an IPv6 zone, which gossip does not support")
		}
		out.ip = ip.Unmap()
		return out, nil
	}
	return out, checkHostName(host)
}

func checkHostName(host string) error {
	const numeric = "0123456789."
	switch invalid := strings.TrimLeft(host, numeric+"-_abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"); {
	case len(host) > 253:
		return errors.New("has a host name of more than 253 bytes")
	case redact.HasLongWord(host):
		return errors.New("has a host name with a label of more than 63 bytes")
	case invalid != "":
		return fmt.Errorf("has %q in its host name", invalid[0])
	case host != "" && strings.Trim(host, numeric) == "":
		return errors.New("is neither an IP address nor a host name")
	}
	return nil
}

// Resolve returns the addresses of h, IPv4 before IPv6, without duplicates.
func (h HostPort) Resolve(ctx context.Context, lookup Lookup) ([]netip.Addr, error) {
	if h.ip.IsValid() {
		return []netip.Addr{h.ip}, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, resolveTimeout,
		fmt.Errorf("the DNS server did not respond within %v", resolveTimeout))
	defer cancel()
	found, err := lookup(ctx, "ip", h.Host)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			return nil, fmt.Errorf("resolve %s: %w", h.Host, cause)
		}
		return nil, err
	}
	var ips []netip.Addr
	for _, ip := range found {
		if ip = ip.Unmap(); ip.Zone() == "" && !slices.Contains(ips, ip) {
			ips = append(ips, ip)
		}
	}
	if len(ips) == 0 {
		return nil, fmt.Errorf("host %s has no usable address", h.Host)
	}
	slices.SortStableFunc(ips, func(a, b netip.Addr) int { return a.BitLen() - b.BitLen() })
	return ips, nil
}

func CheckHost(ip netip.Addr) error {
	switch {
	case !ip.IsValid():
		return errors.New("is not an IP address")
	case ip.IsUnspecified():
		return errors.New("is the wildcard address, which other hosts cannot connect to")
	case ip.IsMulticast(), ip == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return errors.New("is a multicast or broadcast address")
	}
	return nil
}

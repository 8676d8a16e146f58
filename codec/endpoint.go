package codec

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Endpoint is the address at which a node offers a service.
type Endpoint struct {
	URL      string // such as tcp://10.0.0.5:41234, https://10.0.0.5/api or 10.0.0.5:8080; see ValidEndpoint
	Instance uint64 // the instance of the offering node; changes when that node restarts
}

// Host returns the endpoint's IP address or DNS name, without brackets and port.
func (e Endpoint) Host() string { return splitEndpoint(e.URL).host }

// HostPort returns the host and port in the form that net.Dial accepts, such as "10.0.0.5:8080".
//
// If the URL has no port, it defaults to 80 for http and ws, and to 443 for https and wss. For other schemes,
// the result then has no port.
func (e Endpoint) HostPort() string {
	parts := splitEndpoint(e.URL)
	if port := defaultPorts[parts.scheme]; port != "" && !parts.hasPort {
		return net.JoinHostPort(parts.host, port)
	}
	return parts.authority
}

var defaultPorts = map[string]string{"http": "80", "ws": "80", "https": "443", "wss": "443"}

// IsSP reports whether the endpoint has a form that SP sockets and Messengers advertise: ":PORT", or a URL
// with the scheme tcp or tls+tcp.
func (e Endpoint) IsSP() bool {
	return strings.HasPrefix(e.URL, ":") || strings.HasPrefix(e.URL, "tcp://") || strings.HasPrefix(e.URL, "tls+tcp://")
}

// endpointParts holds the unvalidated parts of "scheme://authority/rest".
type endpointParts struct {
	isURL     bool
	scheme    string
	authority string // host and port
	host      string // without brackets
	bracketed bool
	hasPort   bool
	port      string
	rest      string // path, query and fragment
}

func splitEndpoint(s string) endpointParts {
	p := endpointParts{authority: s}
	if scheme, after, isURL := strings.Cut(s, "://"); isURL {
		p = endpointParts{isURL: true, scheme: scheme, authority: after}
	}
	if end := strings.IndexAny(p.authority, "/?#"); end >= 0 {
		p.authority, p.rest = p.authority[:end], p.authority[end:]
	}
	p.host = p.authority
	if colon := strings.LastIndexByte(p.host, ':'); colon > strings.LastIndexByte(p.host, ']') {
		p.hasPort = true
		p.host, p.port = p.authority[:colon], p.authority[colon+1:]
	}
	if strings.HasPrefix(p.host, "[") && strings.HasSuffix(p.host, "]") {
		p.bracketed = true
		p.host = p.host[1 : len(p.host)-1]
	}
	return p
}

const (
	endpointAllowed = `":PORT", "HOST:PORT" or "SCHEME://HOST[:PORT][/PATH]" without credentials, ` +
		"in at most 128 bytes of ASCII without spaces"
	spEndpointAllowed = `":PORT" or "tcp://IP:PORT" or "tls+tcp://IP:PORT", the port from 1 to 65535 and the IP ` +
		"a literal address of one host, in all at most 128 bytes"
)

// ValidEndpoint checks that s can be advertised as the endpoint of a service. It returns nil or a *NameError.
// The valid forms are:
//   - ":PORT", on the member's own host;
//   - "tcp://IP:PORT" and "tls+tcp://IP:PORT";
//   - "HOST:PORT";
//   - a URL with any other scheme and a host. The port, path, query and fragment are optional.
//
// HOST is a DNS name or an IP address. An IP address must identify a single host, so unspecified, broadcast,
// multicast and link-local addresses are invalid. An endpoint must be printable ASCII without spaces, and at
// most 128 bytes long.
//
// A URL that contains a user name or password is invalid, because every member can read it. The error does not
// include the credentials.
func ValidEndpoint(s string) error {
	reason := endpointFault(s)
	if reason == "" {
		return nil
	}
	err := &NameError{What: "endpoint", Value: maskCredentials(s), Reason: reason, Allowed: endpointAllowed}
	if (Endpoint{URL: s}).IsSP() {
		err.Allowed = spEndpointAllowed
	}
	if len(s) > valid.MaxURL {
		return valid.Exceeds(err, valid.MaxURL)
	}
	return err
}

// maskCredentials masks everything between the scheme and the last '@', because a password may contain any delimiter.
func maskCredentials(s string) string {
	end := strings.LastIndexByte(s, '@')
	if end < 0 {
		return s
	}
	start := 0
	if scheme, _, isURL := strings.Cut(s[:end], "://"); isURL && isScheme(scheme) {
		start = len(scheme) + len("://")
	}
	return s[:start] + strings.Repeat("*", end-start) + s[end:]
}

func endpointFault(s string) string {
	if len(s) > valid.MaxURL {
		return valid.LengthReason(s)
	}
	if strings.HasPrefix(s, ":") {
		if _, ok := scan.OwnPort(s); !ok {
			return "has no valid port"
		}
		return ""
	}
	if i := strings.IndexFunc(s, func(r rune) bool { return r <= ' ' || r > '~' }); i >= 0 {
		return fmt.Sprintf("contains a space, a control character or a non-ASCII character at byte %d", i)
	}
	parts := splitEndpoint(s)
	switch {
	case strings.Contains(parts.authority, "@"):
		return "contains credentials, which every member could read"
	case (Endpoint{URL: s}).IsSP():
		return spFault(parts)
	case !parts.isURL && (!parts.hasPort || parts.rest != ""):
		return "is neither a port, a host with a port, nor a URL"
	case !parts.isURL:
		return cmp.Or(hostFault(parts), portFault(parts))
	case !isScheme(parts.scheme):
		return "has no valid lowercase scheme"
	}
	return cmp.Or(hostFault(parts), portFault(parts), escapeFault(parts))
}

func spFault(parts endpointParts) string {
	hostport, err := netip.ParseAddrPort(parts.authority)
	switch {
	case err != nil || parts.rest != "":
		return "has no literal address and port after the scheme"
	case hostport.Port() == 0:
		return "has port 0"
	}
	return addressFault(hostport.Addr())
}

func hostFault(parts endpointParts) string {
	addr, err := netip.ParseAddr(parts.host)
	switch {
	case parts.host == "":
		return "has no host (0.0.0.0 stands for the node's own)"
	case err == nil && addr.Is6() != parts.bracketed:
		return "must have brackets around an IPv6 address, and nowhere else"
	case err == nil:
		return addressFault(addr)
	case parts.bracketed || !isDNSName(parts.host):
		return "has a host that is neither an IP address nor a DNS name"
	}
	return ""
}

func addressFault(addr netip.Addr) string {
	host := addr.Unmap()
	switch {
	case host.Zone() != "":
		return "has an IPv6 zone, which is meaningless on another host"
	case host.IsUnspecified():
		return "has the unspecified address, which peers cannot connect to"
	case host.IsLinkLocalUnicast():
		return "has a link-local address, which is ambiguous across links"
	case host.IsMulticast(), host == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "has a multicast or broadcast address"
	}
	return ""
}

func portFault(parts endpointParts) string {
	if _, ok := scan.OwnPort(":" + parts.port); parts.hasPort && !ok {
		return "has no valid port"
	}
	return ""
}

func escapeFault(parts endpointParts) string {
	if _, err := url.PathUnescape(parts.rest); err != nil {
		return "has a '%' without two hexadecimal digits"
	}
	return ""
}

const (
	lowerLetters = "abcdefghijklmnopqrstuvwxyz"
	letters      = lowerLetters + "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
	decimals     = "0123456789"
)

func consistsOf(s, set string) bool { return s != "" && strings.Trim(s, set) == "" }

func isScheme(s string) bool {
	return consistsOf(s, lowerLetters+decimals+"+-.") && consistsOf(s[:1], lowerLetters)
}

// isDNSName reports whether s is a valid DNS name. The last label must start with a letter, because resolvers
// interpret a name such as 0x7f.1 as an IP address.
func isDNSName(s string) bool {
	var last string
	for label := range strings.SplitSeq(strings.TrimSuffix(s, "."), ".") {
		if !consistsOf(label, letters+decimals+"-_") {
			return false
		}
		last = label
	}
	return consistsOf(last[:1], letters)
}

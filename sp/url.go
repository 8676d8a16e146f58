package sp

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/codec"
)

const (
	schemeTCP    = "tcp"
	schemeTLSTCP = "tls+tcp"
)

// maxURL exceeds the length of any valid tls+tcp://host:port, because a DNS name has at most 253 bytes.
const maxURL = 300

type address struct {
	scheme  string // the name in mangos' registry
	rest    string // host:port for package net; for a mangos transport, everything after ://
	family  string // "4" or "6" to use only that IP version
	foreign bool   // the address belongs to another mangos transport
}

func (a address) inner() string { return a.scheme + "://" + a.rest }

// parseURL parses and validates an address. A listener may use an empty host or *, and port 0. If tlsConfig is set,
// plaintext schemes are rejected, so that a gossiped address cannot disable TLS. Schemes other than TCP belong to
// imported mangos transports.
func parseURL(url string, listen bool, tlsConfig *tls.Config) (address, error) {
	bad := func(reason string) (address, error) { return address{}, badURL(url, reason) }
	scheme, rest, ok := strings.Cut(url, "://")
	scheme, family := resolveAlias(scheme)
	if scheme == "ipc" && runtime.GOOS != "windows" && len(strings.TrimPrefix(rest, "@")) > maxIPCPath {
		return bad(fmt.Sprintf("the path is %d bytes, and the limit for a Unix socket is %d; choose a shorter path", len(rest), maxIPCPath))
	}
	if len(url) > maxURL {
		return bad("too long")
	}
	if !ok {
		return bad("no scheme")
	}
	a := address{scheme: Scheme, rest: rest, family: family}
	switch scheme {
	case schemeTCP:
		if tlsConfig != nil {
			return bad("Config.TLS is set, but tcp is not encrypted; use tls+tcp")
		}
	case schemeTLSTCP:
		if tlsConfig == nil {
			return bad("tls+tcp needs Config.TLS")
		}
		a.scheme = SchemeTLS
	case Scheme, SchemeTLS:
		return bad("scheme " + scheme + " is for mangos sockets; use " + strings.TrimPrefix(scheme, "parley+"))
	default:
		switch transport.GetTransport(scheme).(type) {
		case *names: // a name can lead to more than one connection
			return bad("scheme " + scheme + " is for mangos sockets")
		case nil:
			return bad("scheme " + strconv.Quote(scheme) + " is not supported; use one of " + knownSchemes())
		}
		if scheme == "ws" && tlsConfig != nil { // mangos would accept the TLS configuration and ignore it
			return bad("Config.TLS is set, but ws is not encrypted; use wss")
		}
		return address{scheme: scheme, rest: rest, foreign: true}, nil
	}
	host, port, err := net.SplitHostPort(strings.TrimSuffix(rest, "/"))
	if err != nil {
		return bad(reasonOf(err))
	}
	if listen && host == "*" {
		host = ""
	}
	if reason := cmp.Or(checkPort(port, listen), checkHost(host, listen)); reason != "" {
		return bad(reason)
	}
	a.rest = net.JoinHostPort(host, port)
	return a, nil
}

// maxIPCPath is the longest path of a unix socket, in bytes.
const maxIPCPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// resolveAlias translates NNG's alternative names for a scheme, unless the application has registered a transport
// under that name.
func resolveAlias(alias string) (scheme, family string) {
	if transport.GetTransport(alias) == nil {
		switch alias {
		case "tcp4", "tcp6", "tls+tcp4", "tls+tcp6":
			return alias[:len(alias)-1], alias[len(alias)-1:]
		case "unix":
			return "ipc", ""
		}
	}
	return alias, ""
}

// knownSchemes lists the available schemes. It checks only the common ones, because mangos cannot enumerate its
// registry.
func knownSchemes() string {
	known := []string{schemeTCP, schemeTLSTCP}
	for _, s := range []string{"inproc", "ipc", "ws", "wss"} {
		if transport.GetTransport(s) != nil {
			known = append(known, s)
		}
	}
	return strings.Join(known, ", ")
}

func reasonOf(err error) string {
	if a, ok := err.(*net.AddrError); ok {
		return a.Err
	}
	return err.Error()
}

func checkPort(port string, listen bool) string {
	n, err := strconv.ParseUint(port, 10, 16)
	switch {
	case port == "":
		return "missing port"
	case err != nil:
		return "port " + strconv.Quote(port) + " is not a number up to 65535"
	case n == 0 && !listen:
		return "port 0 cannot be dialed"
	}
	return ""
}

func checkHost(host string, listen bool) string {
	if host == "" && !listen {
		return "missing host"
	}
	if strings.Contains(host, ":") {
		addr, err := netip.ParseAddr(host)
		if err != nil {
			return "not an IPv6 address"
		}
		host = addr.Zone()
	}
	for _, c := range []byte(host) {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '-', c == '.', c == '_':
		default:
			return "invalid character in the host name"
		}
	}
	return ""
}

func (cfg Config) scheme() string {
	if cfg.TLS != nil {
		return schemeTLSTCP
	}
	return schemeTCP
}

// parseOffered is like parseURL, for an endpoint that a cluster member advertises. It accepts only tcp and tls+tcp,
// because a URL such as ws:// may not speak SP or support authentication.
func parseOffered(url string, tlsConfig *tls.Config) (address, error) {
	addr, err := parseURL(url, false, tlsConfig)
	if (err != nil || addr.foreign) && !(codec.Endpoint{URL: url}).IsSP() {
		return address{}, badURL(url, "the provider advertises it for another protocol; an SP socket is offered at tcp:// or tls+tcp://")
	}
	return addr, err
}

func badURL(url, reason string) error {
	if len(url) > maxURL {
		url = url[:maxURL] + "…"
	}
	return &URLError{URL: url, Reason: reason}
}

package server

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/internal/control/api"
)

func (g *HTTPServer) guard(c *apiCall) error {
	if err := g.checkHost(c.r); err != nil {
		return err
	}
	if err := g.checkOrigin(c.w, c.r); err != nil || preflight(c.w, c.r) {
		return err
	}
	allowed := c.findRoute()
	err := g.authenticate(c)
	defer c.releaseTicket()
	switch {
	case err != nil:
		c.route = route{} // the response must not reveal which paths exist
		return err
	case len(allowed) > 0:
		c.w.Header().Set("Allow", strings.Join(allowed, ", "))
		return reject(api.CodeMethod, "%.100q accepts only %s", c.r.URL.Path, strings.Join(allowed, " and "))
	case c.route.handle == nil:
		return reject(api.CodeNoPath, "unknown path %.100q; /v1/openapi.json lists the paths", c.r.URL.Path)
	}
	if c.route.stream {
		ctx, cancel := context.WithCancel(c.r.Context())
		defer cancel()
		defer context.AfterFunc(c.validity, cancel)()
		c.r = c.r.WithContext(ctx)
	}
	return c.run()
}

// maxOrigin is an upper bound on the length of a scheme, a DNS name and a port.
const maxOrigin = 300

// checkHost rejects DNS rebinding. A page that points its own name at this machine is
// same-origin to the browser, but its requests carry that name. An IP address cannot be rebound.
func (g *HTTPServer) checkHost(r *http.Request) error {
	if !hostAllowed(r.Host, g.hosts) {
		g.stats.hostRefused.Add(1)
		return reject(api.CodeForbidden,
			"the host %.100q is not this gateway's name; use its address, or allow the name with --http-host", r.Host)
	}
	return nil
}

func hostAllowed(host string, names []string) bool {
	if len(host) > maxOrigin {
		return false
	}
	name := host
	if h, port, err := net.SplitHostPort(host); err == nil {
		if !digits(port) {
			return false
		}
		name = h
	} else if inner, ok := strings.CutPrefix(host, "["); ok {
		name, ok = strings.CutSuffix(inner, "]")
		if !ok {
			return false
		}
	}
	if ip, err := netip.ParseAddr(name); err == nil {
		// Reject 0.0.0.0, through which some browsers let any page reach loopback.
		return !ip.Unmap().IsUnspecified()
	}
	name = strings.ToLower(name)
	return name == "localhost" || slices.Contains(names, name)
}

func digits(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool { return r < '0' || r > '9' })
}

func (g *HTTPServer) checkOrigin(w http.ResponseWriter, r *http.Request) error {
	origins, site := r.Header["Origin"], r.Header.Get("Sec-Fetch-Site")
	if len(origins) == 0 {
		if site == "" || site == "none" || site == "same-origin" {
			return nil
		}
	} else if len(origins) == 1 && slices.Contains(g.origins, canonicalOrigin(origins[0])) {
		h := w.Header()
		h.Set("Access-Control-Allow-Origin", origins[0])
		h.Set("Access-Control-Expose-Headers", api.HeaderNode+", "+headerNodes+", Retry-After")
		h.Set("Vary", "Origin")
		return nil
	} else if len(origins) == 1 && (site == "same-origin" || site == "" && sameOrigin(origins[0], r.Host)) {
		return nil // same origin; Sec-Fetch-Site proves it even if a proxy has rewritten Host
	}
	g.stats.originRefused.Add(1)
	return reject(api.CodeForbidden,
		"web pages from %.100q may not use this gateway; allow the origin with --http-origin", r.Header.Get("Origin"))
}

// sameOrigin reports whether origin is the gateway's own, which many websocket libraries send by default. It accepts
// both http and https, because a proxy may have terminated TLS.
func sameOrigin(origin, host string) bool {
	origin = canonicalOrigin(origin)
	return origin == canonicalOrigin("http://"+host) || origin == canonicalOrigin("https://"+host)
}

// canonicalOrigin spells origin as browsers do: in lower case, without the default port.
func canonicalOrigin(origin string) string {
	if len(origin) > maxOrigin {
		return origin
	}
	origin = strings.ToLower(origin)
	switch scheme, _, _ := strings.Cut(origin, "://"); scheme {
	case "http":
		return strings.TrimSuffix(origin, ":80")
	case "https":
		return strings.TrimSuffix(origin, ":443")
	}
	return origin
}

func preflight(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodOptions || r.Header.Get("Origin") == "" || r.Header.Get("Access-Control-Request-Method") == "" {
		return false
	}
	h := w.Header()
	h.Set("Access-Control-Allow-Methods", "GET, POST, DELETE")
	h.Set("Access-Control-Allow-Headers", "Authorization, Content-Type, Last-Event-ID, traceparent, tracestate, "+headerTopic+", "+api.OptionKey.Header)
	h.Set("Access-Control-Max-Age", "600")
	w.WriteHeader(http.StatusNoContent)
	return true
}

// authenticate sets c.grant. It requires a bearer token, which browsers never add automatically, or a ticket for a
// stream.
func (g *HTTPServer) authenticate(c *apiCall) error {
	w, r := c.w, c.r
	switch values := r.Header["Authorization"]; {
	case len(values) == 1:
		kind, token, _ := strings.Cut(values[0], " ")
		if granted, ok := g.keyring.find(strings.TrimSpace(token)); ok && strings.EqualFold(kind, "Bearer") {
			c.grant = granted
			return nil
		}
	case len(values) == 0 && c.route.stream:
		if c.redeemTicket() {
			return nil
		}
	}
	g.stats.unauthorized.Add(1)
	challenge := `Bearer realm="parley"`
	problem := `the gateway requires its token in the header "Authorization: Bearer TOKEN"`
	if r.Header.Get("Authorization") != "" {
		challenge += `, error="invalid_token"`
		problem = `the gateway rejected the token in the header "Authorization: Bearer TOKEN"`
	}
	w.Header().Set("WWW-Authenticate", challenge)
	return reject(api.CodeUnauthorized, `%s; "parley info" on its machine shows where the token is`, problem)
}

func cleanHosts(names []string) ([]string, error) {
	out := make([]string, len(names))
	for i, name := range names {
		if name == "" || len(name) > 253 || strings.ContainsFunc(name, func(r rune) bool {
			return r != '.' && r != '-' && r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
		}) {
			return nil, fmt.Errorf("%q is not a host name; omit the scheme and port", name)
		}
		out[i] = strings.ToLower(name)
	}
	return out, nil
}

func cleanOrigins(origins []string) ([]string, error) {
	out := make([]string, len(origins))
	for i, o := range origins {
		u, err := url.Parse(o)
		if err != nil || u.Scheme == "" || u.Host == "" || u.User != nil || strings.Contains(o, "*") || strings.HasSuffix(o, ":") ||
			!strings.EqualFold(u.Scheme+"://"+u.Host, o) {
			return nil, fmt.Errorf("%q is not a web origin; use a scheme, a host and optionally a port, such as https://app.example.org", o)
		}
		if strings.ContainsFunc(o, func(r rune) bool { return r > unicode.MaxASCII }) {
			return nil, fmt.Errorf("the origin %q would never match; write its host in punycode (xn--...), as browsers send it", o)
		}
		out[i] = canonicalOrigin(o)
	}
	return out, nil
}

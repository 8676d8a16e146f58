package netconn_test

import (
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestDialerTakesHostAndPort(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		dial := start(c, "a").Net.Dialer("http")
		startWeb(t, c, "w1")
		for address, want := range map[string]string{"w1:22": "w1:22", "~api:5432": "w1:5432", "@api:http": "w1:http", "w1": "w1:0"} {
			conn, err := dial(t.Context(), "tcp", address)
			must(t, err)
			remote := conn.RemoteAddr()
			if remote.String() != want {
				t.Errorf("%s: the peer is %s, want %s", address, remote, want)
			}
			must(t, conn.(interface{ CloseWrite() error }).CloseWrite())
			_, err = dial(t.Context(), remote.Network(), remote.String()) // pgx redials the remote address like this to cancel a query
			must(t, err)
		}
		_, err := dial(t.Context(), "udp", "w1:53")
		wantError(t, err, nil, "unknown network udp")
		_, err = dial(t.Context(), "tcp", "w2:80")
		wantError(t, err, parley.ErrUnknownNode)

		if got := get(t, &http.Client{Transport: &http.Transport{DialContext: dial}}, "http://~api/"); got != "w1" {
			t.Errorf("got %q, want w1", got)
		}
	})
}

func TestProxyKeepsXForwardedFor(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, front, back := start(c, "a"), start(c, "front"), start(c, "back")
		go http.Serve(netconn.WithPorts(listen(t, back, "http")), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintln(w, r.Header.Get("X-Forwarded-For"), r.RemoteAddr, parley.Caller(r), parley.Caller(r).Proven)
		}))
		go http.Serve(netconn.WithPorts(listen(t, front, "http")), &httputil.ReverseProxy{
			Transport: front.Net.HTTPTransport("http"),
			Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(&url.URL{Scheme: "http", Host: "back"})
				r.SetXForwarded()
			},
		})
		if got := get(t, a.HTTPClient(), "http://front/"); got != "a front:0 front true\n" {
			t.Errorf("got %q, want a in X-Forwarded-For and front as the authenticated caller", got)
		}
	})
}

package server

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzGatewayRequest sends arbitrary requests to the gateway. A request without the token must not reach the agent,
// and every error must be JSON.
func FuzzGatewayRequest(f *testing.F) {
	for _, text := range []string{
		"GET /v1/members HTTP/1.1\r\nHost: localhost\r\n\r\n",
		"GET /v1/members HTTP/1.1\r\n" + auth + "\r\n",
		"POST /v1/nodes/a%2fb/send?topic=x&topic=y HTTP/1.1\r\n" + auth + "Content-Length: 3\r\n\r\nabc",
		"POST /v1/broadcast?reliable=true HTTP/1.1\r\n" + auth + "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
		"GET /v1/events?ticket=abc HTTP/1.1\r\nHost: [::1]:80\r\nOrigin: null\r\n\r\n",
		"GET /v1/ws HTTP/1.1\r\n" + auth + "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: x\r\n\r\n",
		"POST /v1/nodes/n/send HTTP/1.1\r\n" + auth + "Origin: http://localhost:80\r\nIdempotency-Key: \"\xff\"\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: localhost\r\nOrigin: " + strings.Repeat("\xff", 8000) + "\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: " + strings.Repeat("\xff", 16000) + "\r\n\r\n",
		"OPTIONS * HTTP/1.0\r\nHost: evil.example\r\n\r\n",
		"CONNECT localhost:80 HTTP/1.1\r\n\r\n",
		"GET http://localhost/v1/../v1/members HTTP/1.1\r\nAuthorization: Bearer\r\n\r\n",
		"POST /v1/nodes/%00/request?timeout=9999h&wait=1;2 HTTP/1.1\r\n" + auth + "Parley-Topic: \xff\r\n\r\n",
	} {
		fuzzing.Add(f, []byte(text))
	}
	l, err := ListenHTTP(HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Hosts: []string{"gw.example.org"}})
	if err != nil {
		f.Fatal(err)
	}
	g := serveGateway(l, newFakeAgent(), slog.New(slog.DiscardHandler), defaultLimits())
	f.Cleanup(func() { g.Close() })
	g.abandoned.left = 0 // no call outlives its request
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	f.Fuzz(func(t *testing.T, data []byte) {
		request, err := fuzzing.Request(data)
		if err != nil {
			return
		}
		var a *fakeAgent
		var w *httptest.ResponseRecorder
		fuzzing.LibraryAllocs(t, len(data), func() {
			a, w = newFakeAgent(), httptest.NewRecorder()
			g.agent = a
			g.ServeHTTP(w, request().WithContext(gone)) // makes streams return immediately
		})
		r := request()
		known := strings.HasSuffix(strings.TrimSpace(r.Header.Get("Authorization")), token)
		if !known && (w.Code < 400 && r.Method != "OPTIONS" || len(a.recordedCalls()) > 0) {
			t.Errorf("without the token: got status %d and agent calls %q, want a rejection and no calls", w.Code, a.recordedCalls())
		}
		if r.Host != "" && !hostAllowed(r.Host, l.hosts) && w.Code != 403 {
			t.Errorf("forbidden host %q: got status %d, want 403", r.Host, w.Code)
		}
		var e api.Fault
		if w.Code >= 400 && (json.Unmarshal(w.Body.Bytes(), &e) != nil || e.Code == "" || e.Message == "") {
			t.Errorf("got %d with body %q, want a Fault", w.Code, w.Body)
		}
		if g.streams.left != g.limits.streams || g.bodies.left != g.limits.bodies {
			t.Errorf("leaked %d stream slots and %d bytes", g.limits.streams-g.streams.left, g.limits.bodies-g.bodies.left)
		}
	})
}

func FuzzHost(f *testing.F) {
	for _, h := range []string{"localhost", "127.0.0.1:80", "[::1]:80", "gw.example.org", "0.0.0.0", "[::", "::1%eth0", "evil.example", "LOCALHOST:", "a:b:c"} {
		fuzzing.Add(f, h)
	}
	names := []string{"gw.example.org"}
	f.Fuzz(func(t *testing.T, host string) {
		if !hostAllowed(host, names) {
			return
		}
		for _, longer := range []string{host + ".evil.example", host + ".evil.example:80", "evil." + host, "x" + host} {
			if ip := strings.ContainsAny(host, ":["); !ip && hostAllowed(longer, names) && !digits(strings.ReplaceAll(longer, ".", "")) {
				t.Errorf("%q is allowed, and so is %q", host, longer)
			}
		}
	})
}

package server

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

// A web page can use DNS rebinding to point its own name at this machine, so an unknown Host is rejected even with a
// valid token.
func TestUnknownHostIsRejected(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *HTTPConfig, _ *limits) { c.Hosts = []string{"gw.example.org", "Node_1"} })
	_, port, _ := strings.Cut(r.addr, ":")
	for host, ok := range map[string]bool{
		r.addr: true, "127.0.0.1": true, "127.0.0.1:1": true, "[::1]": true, "[::1]:" + port: true, "192.168.7.7:80": true,
		"localhost": true, "LOCALHOST:" + port: true, "gw.example.org": true, "GW.example.org:443": true, "node_1": true,
		"evil.example": false, "evil.example:" + port: false, "127.0.0.1.evil.example": false, "localhost.evil.example": false,
		"gw.example.org.evil.example": false, "xgw.example.org": false, "localhost.": false, "0.0.0.0": false, "0.0.0.0:" + port: false,
		"[::]": false, "[::ffff:0.0.0.0]": false, "2130706433": false, "0x7f.1": false, "127.1": false, "::1": true,
		"127.0.0.1:": false, "localhost:http": false, "evil.example@127.0.0.1": false,
	} {
		got := r.do("GET", "/v1/members", "", "Host: "+host)
		if ok && got.status != 200 {
			t.Errorf("%s: got %d %s, want 200", host, got.status, got.body)
		}
		if !ok && got.status != 400 && (got.status != 403 || got.fault(t).Code != api.CodeForbidden) {
			t.Errorf("%s: got %d %s, want 400 or 403", host, got.status, got.body)
		}
	}
	if r.g.Stats().HostRefused == 0 {
		t.Error("HostRefused is 0, want the rejections counted")
	}
	for name, text := range map[string]string{
		"none in HTTP/1.0":  "GET /v1/members HTTP/1.0\r\n",
		"two":               "GET /v1/members HTTP/1.1\r\nHost: localhost\r\nHost: evil.example\r\n",
		"none":              "GET /v1/members HTTP/1.1\r\n",
		"empty":             "GET /v1/members HTTP/1.1\r\nHost:\r\n",
		"in the line":       "GET http://evil.example/v1/members HTTP/1.1\r\nHost: localhost\r\n",
		"smuggled by a tab": "GET /v1/members HTTP/1.1\r\nHost: localhost\t.evil.example\r\n",
	} {
		got := r.doRaw(text + "Authorization: Bearer " + token + "\r\n\r\n")
		if got.status != 400 && got.status != 403 {
			t.Errorf("%s: got %d %s, want 400 or 403", name, got.status, got.body)
		}
	}
	if asked := r.agent.recordedCalls(); strings.Join(asked, "") != strings.Repeat("members", len(asked)) || len(asked) != 12 {
		t.Errorf("got agent calls %q, want members 12 times", asked)
	}
}

func TestOrigin(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *HTTPConfig, _ *limits) {
		c.Origins = []string{"https://app.example.org", "http://localhost:3000"}
	})
	for origin, ok := range map[string]bool{
		"https://app.example.org": true, "http://localhost:3000": true,
		"null": false, "https://evil.example": false, "http://app.example.org": false, "https://app.example.org:444": false,
		"https://app.example.org.evil.example": false, "http://localhost": false,
		"https://app.example.org https://evil.example": false, "file://": false,
	} {
		got := r.do("POST", "/v1/tickets?scope=members+*", "", "Origin: "+origin)
		if ok && (got.status != 201 || got.header.Get("Access-Control-Allow-Origin") != origin || got.header.Get("Vary") != "Origin") {
			t.Errorf("%s: got %d %v, want 201 with CORS headers", origin, got.status, got.header)
		}
		if !ok && (got.status != 403 || got.fault(t).Code != api.CodeForbidden || got.header.Get("Access-Control-Allow-Origin") != "") {
			t.Errorf("%s: got %d %s %v, want 403 without CORS headers", origin, got.status, got.body, got.header)
		}
	}
	if got := r.do("GET", "/v1/members", "", "Origin: https://app.example.org", "Origin: https://evil.example"); got.status != 403 {
		t.Errorf("two origins: got %d, want 403", got.status)
	}
	// A browser that sends no Origin, as for an <img>, still sends Sec-Fetch-Site.
	for site, status := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		if got := r.do("GET", "/v1/members", "", "Sec-Fetch-Site: "+site); got.status != status {
			t.Errorf("Sec-Fetch-Site %s: got %d, want %d", site, got.status, status)
		}
	}
	// An allowed origin still needs the token.
	if got := r.do("GET", "/v1/members", "", "Origin: https://app.example.org", "Authorization"); got.status != 401 || got.header.Get("Access-Control-Allow-Origin") == "" {
		t.Errorf("without a token: got %d %v, want 401 with CORS headers", got.status, got.header)
	}
}

func TestAllowedOriginCanUseEveryRoute(t *testing.T) {
	t.Parallel()
	const origin = "https://app.example.org"
	r := newRig(t, func(c *HTTPConfig, _ *limits) { c.Origins = []string{origin} })
	got := r.do("OPTIONS", "/v1/members", "", "Authorization", "Access-Control-Request-Method: GET", "Origin: "+origin)
	methods := strings.Split(got.header.Get("Access-Control-Allow-Methods"), ", ")
	for _, route := range routes {
		if route.public != "" && !slices.Contains(methods, route.method) {
			t.Errorf("%s %s is not among the allowed methods %q", route.method, route.public, methods)
		}
	}

	got = r.do("GET", "/v1/members", "", "Origin: "+origin)
	exposed := strings.Split(got.header.Get("Access-Control-Expose-Headers"), ", ")
	for _, header := range []string{api.HeaderNode, headerNodes, "Retry-After"} {
		if !slices.Contains(exposed, header) {
			t.Errorf("%s is not among the exposed headers %q", header, exposed)
		}
	}
}

func TestPreflight(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *HTTPConfig, _ *limits) { c.Origins = []string{"https://app.example.org"} })
	ask := []string{"Authorization", "Access-Control-Request-Method: POST", "Access-Control-Request-Headers: authorization"}
	got := r.do("OPTIONS", "/v1/broadcast", "", append(ask, "Origin: https://app.example.org")...)
	if got.status != 204 || got.header.Get("Access-Control-Allow-Origin") != "https://app.example.org" || !strings.Contains(got.header.Get("Access-Control-Allow-Headers"), "Authorization") {
		t.Errorf("got %d %v, want 204 with CORS headers", got.status, got.header)
	}
	if got := r.do("OPTIONS", "/v1/broadcast", "", append(ask, "Origin: https://evil.example")...); got.status != 403 || got.header.Get("Access-Control-Allow-Methods") != "" {
		t.Errorf("forbidden origin: got %d %v, want 403 without CORS headers", got.status, got.header)
	}
	if got := r.do("OPTIONS", "/v1/broadcast", "", ask...); got.status != 401 {
		t.Errorf("no origin: got %d, want 401", got.status)
	}
	if got := r.doRaw("OPTIONS * HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"); got.status != 401 {
		t.Errorf("OPTIONS *: got %d, want 401", got.status)
	}
}

func TestToken(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, headers := range [][]string{
		{"Authorization"},
		{"Authorization", "Authorization: Bearer wrong"},
		{"Authorization", "Authorization: Bearer " + token[:len(token)-1]},
		{"Authorization", "Authorization: Bearer " + token + "x"},
		{"Authorization", "Authorization: Bearer " + strings.ToUpper(token)},
		{"Authorization", "Authorization: Bearer"},
		{"Authorization", "Authorization: " + token},
		{"Authorization", "Authorization: Basic " + token},
		{"Authorization", "Authorization: Bearer wrong " + token},
		{"Authorization: Bearer wrong"}, // in addition to the valid header
		{"Authorization", "Cookie: token=" + token},
		{"Authorization", "Proxy-Authorization: Bearer " + token},
	} {
		for _, path := range []string{"/v1/members", "/v1/openapi.json", "/v1/events", "/", "/nothing", "/v1/members?token=" + token, "/v1/events?ticket=" + token, "/v1/ws?access_token=" + token} {
			got := r.do("GET", path, "", headers...)
			if f := got.fault(t); got.status != 401 || f.Code != api.CodeUnauthorized || strings.Contains(got.body, token) {
				t.Errorf("%q %s: got %d %s, want 401 without the token in the body", headers, path, got.status, got.body)
			}
			if got.header.Get("WWW-Authenticate") == "" || !got.last {
				t.Errorf("%q: got headers %v, want WWW-Authenticate and a closed connection", headers, got.header)
			}
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
	if r.g.Stats().Unauthorized != 12*8 {
		t.Errorf("got %d unauthorized requests, want 96", r.g.Stats().Unauthorized)
	}
	for _, good := range []string{"bearer " + token, "Bearer  " + token} {
		if got := r.do("GET", "/v1/members", "", "Authorization", "Authorization: "+good); got.status != 200 {
			t.Errorf("%q: got %d, want 200", good, got.status)
		}
	}
	if s := fmt.Sprintf("%v %+[1]v %#[1]v %[1]s", newSecret(token)); strings.Contains(s, "99") || !strings.Contains(s, "(secret)") {
		t.Errorf("formatting reveals the secret: %s", s)
	}
}

func TestTickets(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.tickets = 2 })
	get := func() string {
		t.Helper()
		got := r.do("POST", "/v1/tickets?scope=members+*", "")
		if got.status != 201 {
			t.Fatalf("got %d %s, want 201", got.status, got.body)
		}
		_, rest, _ := strings.Cut(got.body, `"ticket":"`)
		ticket, _, _ := strings.Cut(rest, `"`)
		return ticket
	}
	one := get()
	s := r.stream("/v1/events?ticket="+one, "Authorization")
	s.close()
	for name, path := range map[string]string{
		"twice": "/v1/events?ticket=" + one, "another": "/v1/events?ticket=ABCDEFGHIJ", "empty": "/v1/events?ticket=",
		"elsewhere": "/v1/members?ticket=" + get(),
	} {
		if got := r.do("GET", path, "", "Authorization"); got.status != 401 {
			t.Errorf("%s: got %d %s, want 401", name, got.status, got.body)
		}
	}
	get()
	if got := r.do("POST", "/v1/tickets?scope=members+*", ""); got.status != 429 || got.header.Get("Retry-After") == "" {
		t.Errorf("ticket beyond the limit: got %d, want 429 with Retry-After", got.status)
	}
	tk := newTickets(1, time.Minute)
	now := time.Now()
	late, until, _ := tk.issue(lasting, now)
	if _, _, ok := tk.issue(lasting, until.Add(-1)); ok {
		t.Error("a second ticket was issued beyond the limit")
	}
	if _, _, ok := tk.issue(lasting, until); !ok {
		t.Error("an expired ticket still counts toward the limit")
	}
	if tk.redeem(late, "/", "", now, nil) != nil {
		t.Error("an evicted ticket was accepted")
	}
	tk = newTickets(1, time.Minute)
	late, until, _ = tk.issue(lasting, now)
	if tk.redeem(late, "/", "", until, nil) != nil {
		t.Error("an expired ticket was accepted")
	}
}

// Paths must match exactly. Only the node name may be percent-encoded.
func TestPaths(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, path := range []string{
		"/", "/v1", "/v1/", "/v1/members/", "//v1/members", "/v1//members", "/v1/./members", "/v1/nodes/../members", "/v1/nodes/x/../../members",
		"/v1/%6dembers", "/v1%2fmembers", "/v1/members%00", "/v1/members;x", "/V1/members", "/v1/nodes/send", "/v1/nodes//send",
		"/v1/nodes/a/b/send", "/v1/nodes/../send/send/..", "/v1/openapi.json/..", "/v1/members%2f..", "/v1/info", "/v1/leave", "/debug/pprof/",
	} {
		for _, method := range []string{"GET", "POST"} {
			got := r.doRaw(method + " " + path + " HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " + token + "\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
			if got.status != 404 || got.fault(t).Code != api.CodeNoPath {
				t.Errorf("%s %s: got %d %s, want 404", method, path, got.status, got.body)
			}
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
	// These node names are invalid.
	for _, name := range []string{"a%2Fb", "..%2f..", "%2e%2e", "..", "%00", "a%0d%0aX", "a+b", "%c3%a4", "%ff", "-x", strings.Repeat("x", 300)} {
		got := r.doRaw("POST /v1/nodes/" + name + "/send HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " + token + "\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
		if got.status != 400 || got.fault(t).Code != api.CodeUsage {
			t.Errorf("%s: got %d %s, want 400", name, got.status, got.body)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestListen(t *testing.T) {
	t.Parallel()
	dir := sockettest.ShortDir(t)
	control, err := socket.Listen(socket.PathIn(dir, "node1"))
	noError(t, err)
	defer control.Close()
	file := filepath.Join(dir, "node1.token")
	if err := os.WriteFile(file, []byte("of an agent that was killed\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	l, err := ListenHTTP(HTTPConfig{Addr: "localhost:0", Socket: control})
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	info, statErr := os.Stat(file)
	_, isInForce := l.keyring.find(strings.TrimSpace(string(b)))
	if err != nil || statErr != nil || checkToken(strings.TrimSpace(string(b))) != nil || !isInForce {
		t.Errorf("the token file has %q, %v; want the active token", b, err)
	} else if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("the token file has mode %v, want 0600", info.Mode())
	}
	if got := l.Info(); got.TokenFile != file || !strings.HasPrefix(got.URL, "http://") {
		t.Errorf("got info %+v, want the token file and an http URL", got)
	}
	if err := errors.Join(l.Close(), control.Close()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err == nil {
		t.Error("the token file remains after Close")
	}

	for name, test := range map[string]struct {
		cfg   HTTPConfig
		words string
	}{
		"no port":           {HTTPConfig{Addr: "127.0.0.1"}, "HOST:PORT"},
		"open, no token":    {HTTPConfig{Addr: "0.0.0.0:0", Socket: control}, "other machines"},
		"all, no token":     {HTTPConfig{Addr: ":0", Socket: control}, "other machines"},
		"cleartext":         {HTTPConfig{Addr: "0.0.0.0:0", Tokens: oneToken}, "--http-behind-proxy"},
		"nowhere to write":  {HTTPConfig{Addr: "127.0.0.1:0", Socket: &socket.Socket{Path: filepath.Join(dir, "no", "file")}}, "token"},
		"bad host":          {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Hosts: []string{"http://x"}}, "host name"},
		"bad origin":        {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"app.example.org"}}, "https://"},
		"any origin":        {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"*"}}, "https://"},
		"any of a domain":   {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"https://*.example.org"}}, "https://"},
		"origin with path":  {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"https://app.example.org/"}}, "https://"},
		"unicode origin":    {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"https://bücher.example"}}, "punycode"},
		"no origin":         {HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken, Origins: []string{"null"}}, "https://"},
		"no such interface": {HTTPConfig{Addr: "192.0.2.1:0", Tokens: oneToken}, "192.0.2.1"},
	} {
		l, err := ListenHTTP(test.cfg)
		if err == nil {
			l.Close()
			t.Errorf("%s: ListenHTTP succeeded, want an error", name)
		} else if !strings.Contains(err.Error(), test.words) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error with %q", name, err, test.words)
		}
	}
	// With a token the gateway may listen on all interfaces.
	l, err = ListenHTTP(HTTPConfig{Addr: "0.0.0.0:0", Tokens: oneToken, AllowCleartext: true})
	if err != nil {
		t.Fatal(err)
	}
	// 0.0.0.0 must not also bind IPv6.
	if addr := l.Info().Addr; !strings.HasPrefix(addr, "0.0.0.0:") {
		t.Errorf("0.0.0.0 is bound to %s", addr)
	}
	l.Close()
}

func TestUnauthenticatedRequestsAllGetTheSameResponse(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	want := r.do("GET", "/v1/members", "", "Authorization")
	for _, path := range []string{"/nothing", "/v1/broadcast", "/v1/members?bad=1"} {
		if got := r.do(http.MethodPost, path, "", "Authorization"); got.status != want.status || got.body != want.body {
			t.Errorf("%s: got %d %s, want %d %s", path, got.status, got.body, want.status, want.body)
		}
	}
}

func TestOwnOrigin(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *HTTPConfig, _ *limits) {
		c.Hosts, c.Origins = []string{"gw.example"}, []string{"https://App.example:443", "http://old.example:80"}
	})
	for _, test := range []struct {
		host, origin, site string
		status             int
	}{
		{r.addr, "http://" + r.addr, "", 201},
		{"[::1]:8080", "http://[::1]:8080", "", 201},
		{"GW.example:443", "https://gw.example", "", 201},
		{r.addr, "https://proxy.example", "same-origin", 201},
		{r.addr, "https://app.example", "cross-site", 201},
		{r.addr, "http://old.example", "cross-site", 201},
		{r.addr, "https://app.example:80", "", 403},
		{"gw.example", "http://gw.example", "cross-site", 403},
		{"gw.example:443", "http://gw.example", "", 403},
		{"localhost:8080", "http://localhost:3000", "", 403},
		{"rebound.example", "http://rebound.example", "same-origin", 403},
	} {
		if got := r.do("POST", "/v1/tickets?scope=members+*", "", "Host: "+test.host, "Origin: "+test.origin, "Sec-Fetch-Site: "+test.site); got.status != test.status {
			t.Errorf("%+v: got %d, want %d", test, got.status, test.status)
		}
	}
	got := r.do("POST", "/v1/tickets?scope=members+*", "", "Origin: http://"+r.addr, "Authorization", "Authorization: Bearer wrong")
	if got.status != 401 || !strings.Contains(got.header.Get("WWW-Authenticate"), "invalid_token") {
		t.Errorf("own origin, wrong token: got %d %v, want 401 with invalid_token", got.status, got.header)
	}
}

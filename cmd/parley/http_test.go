//go:build integration && unix

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// web is a client of an agent's HTTP gateway.
type web struct {
	t           *testing.T
	url, token  string
	client      *http.Client
	lastEventID string
	key         string // for Idempotency-Key
}

// httpOf returns a client for the gateway of an agent.
func (h *host) httpOf(agent string) *web {
	h.t.Helper()
	var info struct {
		HTTP struct {
			URL       string `json:"url"`
			TokenFile string `json:"token_file"`
		} `json:"http"`
	}
	if err := json.Unmarshal([]byte(h.must("info", "--agent", agent, "--json")), &info); err != nil {
		h.t.Fatal(err)
	}
	w := &web{t: h.t, url: info.HTTP.URL, client: &http.Client{Transport: &http.Transport{}}}
	h.t.Cleanup(w.client.CloseIdleConnections)
	if info.HTTP.TokenFile != "" {
		b, err := os.ReadFile(info.HTTP.TokenFile)
		if err != nil {
			h.t.Fatal(err)
		}
		w.token = strings.TrimSpace(string(b))
	}
	return w
}

func (w *web) open(method, path, body string) *http.Response {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), waitLimit)
	w.t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, method, w.url+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+w.token)
	if w.lastEventID != "" {
		req.Header.Set("Last-Event-ID", w.lastEventID)
	}
	if w.key != "" {
		req.Header.Set("Idempotency-Key", w.key)
	}
	if q := req.URL.Query(); method == "POST" && !q.Has("timeout") && req.URL.Path != "/v1/tickets" {
		q.Set("timeout", waitLimit.String())
		req.URL.RawQuery = q.Encode()
	}
	resp, err := w.client.Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { resp.Body.Close() })
	return resp
}

// call makes a request whose response must have the given status and contain words.
func (w *web) call(status int, words, method, path, body string) {
	w.t.Helper()
	resp := w.open(method, path, body)
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status || !strings.Contains(string(b), words) {
		w.t.Errorf("%s %s: %d %s (%v), want %d %s", method, path, resp.StatusCode, b, err, status, words)
	}
}

// lines opens a stream and returns a scanner for its lines.
func (w *web) lines(path string) *bufio.Scanner {
	w.t.Helper()
	resp := w.open("GET", path, "")
	if resp.StatusCode != 200 {
		w.t.Fatalf("%s: got %s, want 200", path, resp.Status)
	}
	s := bufio.NewScanner(resp.Body)
	s.Buffer(nil, 4<<20)
	return s
}

func scanUntil(t *testing.T, s *bufio.Scanner, words ...string) {
	t.Helper()
	for _, w := range words {
		for {
			if !s.Scan() {
				t.Fatalf("the stream ended (%v) without %s", s.Err(), w)
			}
			if strings.Contains(s.Text(), w) {
				break
			}
		}
	}
}

func TestHTTP(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--http", "127.0.0.1:0")
	two := h.agent("node2", "--join", one.addr)
	one.awaitStderr("(token in " + filepath.Join(h.dir, "parley", "node1.token") + ")")
	w := h.httpOf("node1")
	h.awaitStatus("node1", "node2", "alive")

	w.call(200, `"name":"node2"`, "GET", "/v1/members", "")
	w.call(200, `"outcome":"handled"`, "POST", "/v1/nodes/node2/send?topic=greeting", "hello")
	two.awaitStdout(`node1 greeting 5B "hello"`)
	w.call(404, `did you mean node2`, "POST", "/v1/nodes/noed2/send", "hello")
	w.call(400, `"code":"usage"`, "POST", "/v1/nodes/no%2Fname/send", "hello")
	w.call(400, `reserved`, "POST", "/v1/nodes/node2/send?topic=$x", "hello")
	w.call(502, `"code":"no_listener"`, "POST", "/v1/nodes/node2/request", "hello")
	w.call(504, `"outcome":"NOT DELIVERED"`, "POST", "/v1/nodes/node3/send?wait=true&timeout=100ms", "hello")
	w.call(413, `"code":"too_large"`, "POST", "/v1/broadcast", strings.Repeat("x", 1025))
	w.call(202, `"members":1`, "POST", "/v1/broadcast", "psst")
	two.awaitStdout(`"psst"`)
	w.call(200, `"handled":["node2"]`, "POST", "/v1/broadcast?reliable=true", strings.Repeat("x", 1<<20))

	l := h.listen("node2", "--topic", "shout", "--exec", "tr a-z A-Z")
	w.call(200, "HELLO", "POST", "/v1/nodes/node2/request?topic=shout", "hello")
	l.signal(syscall.SIGINT)
	l.wait()
	h.listen("node2", "--topic", "odd", "--exec", "echo not today >&2; false")
	w.call(424, `"outcome":"HANDLER FAILED"`, "POST", "/v1/nodes/node2/send?topic=odd", "x")
	w.call(424, `"receipt":{`, "POST", "/v1/broadcast?reliable=true&topic=odd", "x")

	// A message for node1 goes to the open stream, and counts as handled.
	messages, events := w.lines("/v1/messages?topic=news.*"), w.lines("/v1/events")
	h.must("send", "--agent", "node2", "node1", "it rains", "--topic", "news.weather")
	scanUntil(t, messages, "id: ", "event: message", `"topic":"news.weather","size":8,"body":"it rains"`)
	if strings.Contains(one.out.String(), "it rains") {
		t.Error("the agent printed a message that the stream had handled")
	}
	two.signal(syscall.SIGTERM)
	scanUntil(t, events, "event: left", `"name":"node2"`)
	w.call(410, `"code":"node_left"`, "POST", "/v1/nodes/node2/send", "hello")

	if got := h.must("info", "--agent", "node1"); !strings.Contains(got, w.url+" (token in ") {
		t.Errorf("info lacks the gateway's URL and token file:\n%s", got)
	}
	if strings.Contains(one.errOut.String(), w.token) || strings.Contains(h.must("info", "--agent", "node1", "--json"), w.token) {
		t.Error("the token appears in the log or in info")
	}

	// At shutdown, streams get a fault and the token file is removed.
	one.signal(syscall.SIGTERM)
	scanUntil(t, messages, "event: fault", `"agent_unreachable"`)
	scanUntil(t, events, "event: fault", `"agent_unreachable"`)
	if code := one.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	if !gone(filepath.Join(h.dir, "parley", "node1.token")) {
		t.Error("the token was left behind")
	}
}

// curl retries some statuses automatically, and every failure with --retry-all-errors.
func TestHTTPRetriesAreHandledOnce(t *testing.T) {
	if exec.Command("curl", "--retry-all-errors", "--version").Run() != nil {
		t.Skip("needs curl 7.71 or later")
	}
	h := newHost(t)
	h.agent("node2", "--join", h.agent("node1", "--http", "127.0.0.1:0").addr)
	h.listen("node2", "--exec", "cat >> runs; false")
	w := h.httpOf("node1")
	for _, args := range [][]string{{"-d", "a"}, {"-d", "b", "--retry-all-errors", "-H", "Idempotency-Key: 1"}} {
		curl := exec.CommandContext(t.Context(), "curl", "-q", "-fsS", "--noproxy", "*", "--retry", "1",
			"-H", "Authorization: Bearer "+w.token, w.url+"/v1/nodes/node2/send?wait=true&timeout=2m")
		curl.Args = append(curl.Args, args...)
		if out, err := curl.CombinedOutput(); !strings.Contains(string(out), "424") {
			t.Errorf("curl %q: got %v, %s; want status 424", args, err, out)
		}
	}
	if runs, err := os.ReadFile(filepath.Join(h.dir, "runs")); string(runs) != "ab" {
		t.Errorf("the handler ran for %q (%v), want once for each message", runs, err)
	}
}

// A web page in a local browser can reach the gateway, by DNS rebinding or a cross-origin request. It must be
// rejected even if it has the token.
func TestHTTPFromForeignPages(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--http", "127.0.0.1:0")
	w := h.httpOf("node1")
	_, port, _ := strings.Cut(strings.TrimPrefix(w.url, "http://"), ":")
	for _, header := range [][2]string{
		{"Host", "evil.example:" + port}, {"Host", "127.0.0.1.evil.example:" + port}, {"Host", "0.0.0.0:" + port},
		{"Origin", "http://evil.example"}, {"Origin", "null"}, {"Sec-Fetch-Site", "cross-site"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), "POST", w.url+"/v1/nodes/node1/send", strings.NewReader("a lie"))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+w.token)
		if req.Header.Set(header[0], header[1]); header[0] == "Host" {
			req.Host = header[1]
		}
		resp, err := w.client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode != http.StatusForbidden {
			t.Errorf("%s: got %s, want 403", header, resp.Status)
		}
	}
	w.call(200, `"outcome":"handled"`, "POST", "/v1/nodes/node1/send", "the truth")
	one.awaitStdout(`"the truth"`)
	if strings.Contains(one.out.String(), "a lie") {
		t.Error("a foreign page's message was delivered")
	}
}

func TestHTTPClientsDoNotBlockShutdown(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--http", "127.0.0.1:0")
	w := h.httpOf("node1")
	for range 3 {
		w.lines("/v1/events")
	}
	go func() { // returns when the agent shuts down
		req, _ := http.NewRequestWithContext(t.Context(), "POST", w.url+"/v1/nodes/node9/send?wait=true&timeout=5m", nil)
		req.Header.Set("Authorization", "Bearer "+w.token)
		if resp, err := w.client.Do(req); err == nil {
			resp.Body.Close()
		}
	}()
	eventually(t, "four calls are there", func() bool {
		return strings.Contains(h.must("info", "--json"), `"requests":4`)
	})
	h.must("leave")
	if code := one.wait(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
}

func TestHTTPFlags(t *testing.T) {
	h := newHost(t)
	key := filepath.Join(h.dir, "token")
	h.must("keygen", "--out", key)
	h.fails(1, []string{"0.0.0.0", "other machines", "parley keygen", "--http-token-file"}, "agent", "--bind", "127.0.0.1:0", "--http", "0.0.0.0:0")
	h.fails(1, []string{"HOST:PORT"}, "agent", "--bind", "127.0.0.1:0", "--http", "8080")
	h.fails(1, []string{"cannot read", "keygen"}, "agent", "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-token-file", key+"x")
	h.fails(1, []string{"enable it with"}, "agent", "--bind", "127.0.0.1:0", "--http-token-file", key)
	h.fails(1, []string{"https://"}, "agent", "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-origin", "*")

	h.fails(1, []string{"--http-behind-proxy"}, "agent", "--bind", "127.0.0.1:0", "--http", "0.0.0.0:0", "--http-token-file", key)

	one := h.agent("node1", "--http", "0.0.0.0:0", "--http-behind-proxy", "--http-token-file", key, "--http-host", "gw.example.org")
	if strings.Contains(one.errOut.String(), "chmod") {
		t.Errorf("the agent suggests chmod for a private token file: %s", one.errOut.String())
	}
	w := h.httpOf("node1")
	if w.token != "" {
		t.Error("the agent generated a token although one was given")
	}
	b, err := os.ReadFile(key)
	if err != nil {
		t.Fatal(err)
	}
	w.call(401, "unauthorized", "GET", "/v1/members", "")
	w.token = strings.TrimSpace(string(b))
	w.call(200, "node1", "GET", "/v1/members", "")
	h.fails(1, []string{"in use", "--http"}, "agent", "--name", "node2", "--bind", "127.0.0.1:0", "--http", strings.TrimPrefix(w.url, "http://"), "--http-token-file", key)

	// A token file that others can read is accepted with a warning.
	loose := filepath.Join(h.dir, "loose")
	if err := os.WriteFile(loose, b, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(loose, 0o644); err != nil { // whatever the umask is
		t.Fatal(err)
	}
	h.agent("node2", "--http", "127.0.0.1:0", "--http-token-file", loose).awaitStderr("chmod 600 " + loose)

	// The environment and the configuration file work like the flags.
	config := filepath.Join(h.dir, "parley.toml")
	if err := os.WriteFile(config, []byte("http = \"127.0.0.1:0\"\nhttp-host = [\"a.example\", \"b.example\"]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	e := newPeerHost(t, h)
	e.env = append(e.env, "PARLEY_HTTP_TOKEN=0123456789abcdef\n")
	e.agent("node3", "--config", config)
	w = e.httpOf("node3")
	w.token = "0123456789abcdef"
	w.call(200, "node3", "GET", "/v1/members", "")
	e.env = append(e.env, "PARLEY_HTTP_TOKEN_FILE="+key)
	e.fails(1, []string{"both"}, "agent", "--name", "node4", "--bind", "127.0.0.1:0", "--config", config)
	e.env = append(e.env, "PARLEY_HTTP_TOKEN_FILE=", "PARLEY_HTTP_TOKEN=short")
	e.fails(1, []string{"5 characters"}, "agent", "--name", "node4", "--bind", "127.0.0.1:0", "--config", config)
	if err := os.WriteFile(config, []byte("http-token = \"0123456789abcdef\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	e.fails(1, []string{"unknown key", "http-token"}, "agent", "--name", "node4", "--bind", "127.0.0.1:0", "--config", config)
}

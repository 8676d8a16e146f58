//go:build integration

package clients

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/browsertest"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// page runs the manual's example, and then further checks with its client and with one that has the token.
const page = `<pre id=orders></pre><pre id=online></pre><pre id=log></pre><script>const url = %q, token = %q;</script>
<script type="module">
%s
const note = (text) => log.append(text + ";");
const timeout = 120000;
await connect({ url, token: "another-token-of-that-length" }).catch((e) => note(e.code));
await p.listen("echo", () => {}).catch((e) => note(e.code));
await p.subscribe("*", () => {}).catch((e) => note(e.code));
await p.publish("orders.new", "forged", { timeout });
await p.flush().catch((e) => note(e.code + " " + e.outcome));
await p.map("online").list().catch((e) => note(e.code));
await p.map("online").hold("forged", 1).catch((e) => note(e.code));

// More websockets than a browser has connections for HTTP.
for (let i = 0; i < 8; i++) await connect({ url, token, onError: () => {} });

const q = await connect({ url, token, onError: (e) => e.code === "lagged" && note("lagged") });
await q.listen("echo", { group: "pages" }, (m) => m.body);

const large = Uint8Array.from({ length: 1 << 20 }, (_, i) => i);
const { body } = await q.request("@pages", "echo", large, { wait: true, timeout });
note(body.length === large.length && body.every((byte, i) => byte === large[i]) ? "echoed" : "altered");
await q.send("nobody", "echo").catch((e) => note(e.code + " " + e.outcome));

const numbers = await q.subscribe("numbers", { limit: 10000 });
for (let i = 0; i < 10000; i++) await q.publish("numbers", i, { timeout });
await q.flush();
let next = 0;
for await (const m of numbers) next += m.json() === next;
await q.subscribe("other", () => {});
note(next);

const online = q.map("online", { timeout });
await online.hold("page", "open");
for await (const { kind, value } of await online.watch()) document.querySelector("#online").append(value ?? kind, ";");
</script>`

// The page is served from a different origin than the gateway and loads the installed client without a bundler.
func TestJavaScriptInChromium(t *testing.T) {
	modules := filepath.Join(Dir(t), "js")
	t.Parallel()
	b := browsertest.New(t)
	source := examples(t, JavaScript)[webPage].source
	gateway := freeport.Addr(t)
	mux := http.NewServeMux()
	mux.Handle("/node_modules/", http.FileServer(http.Dir(modules)))
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, page, "http://"+gateway, token, source)
	})
	mux.Handle("POST /ticket", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL = &url.URL{Scheme: "http", Host: gateway, Path: "/v1/tickets", RawQuery: "scope=subscribe+orders.*"}
			r.Out.Host = gateway
			r.Out.Header = http.Header{"Authorization": {"Bearer " + token}}
		},
		ErrorLog: log.New(io.Discard, "", 0), // the agent is down for part of the test
	})
	site := httptest.NewServer(mux)
	defer site.Close()

	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_HTTP_TOKEN="+token+" send,request,publish,subscribe,listen,enter,read,write *")
	peer := m.Agent("peer", "--map", "online:owned") // with a single agent, the second "ready" would wait for other nodes
	startAgent := func() *harness.Agent {
		return m.Agent("web", "--join", peer.Addr, "--http", gateway, "--http-origin", site.URL, "--map", "online:owned")
	}
	agent := startAgent()
	b.Call("Page.navigate", browsertest.Object{"url": site.URL})
	const before = "unauthorized;forbidden;forbidden;forbidden NOT DELIVERED;forbidden;forbidden;echoed;unknown_node NOT DELIVERED;10000;"
	b.Shows("#log", before)
	agent.Parley("publish", "--acked", "orders.new", "2 teas").End(0)
	b.Shows("#orders", "2 teas")
	b.Shows("#online", "open;ready;")

	agent.Kill()
	agent = startAgent()
	b.Shows("#log", before+"lagged;")
	agent.Parley("publish", "--keep", "orders.new", "1 cake").End(0)
	b.Shows("#orders", "1 cake")
	b.Shows("#online", "open;ready;open;ready;")
	agent.Parley("request", "--wait", "--topic", "echo", "@pages", "still there?").Await(`still there\?`)
	b.Call("Page.navigate", browsertest.Object{"url": "about:blank"})
}

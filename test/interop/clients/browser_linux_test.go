package clients

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/browsertest"
	"github.com/parley-mesh/parley/internal/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// page has the manual's example, and goes on with its client.
const page = `<pre id=orders></pre><pre id=log></pre><script>const url = %q, token = %q;</script>
<script type="module">
%s
const note = (text) => log.append(text + ";");
const timeout = 120000;
await connect({ url, token: "another-token-of-that-length" }).catch((e) => note(e.code));
const ticket = async () => (await (await fetch(url + "/v1/tickets", { method: "POST", headers: { Authorization: "Bearer " + token } })).json()).ticket;
const q = await connect({ url, ticket, onError: (e) => e.code === "lagged" && note("lagged") });
await q.listen("echo", { group: "pages" }, (m) => m.body);

const large = Uint8Array.from({ length: 1 << 20 }, (_, i) => i);
const { body } = await p.request("@pages", "echo", large, { wait: true, timeout });
note(body.length === large.length && body.every((byte, i) => byte === large[i]) ? "echoed" : "altered");
await p.send("nobody", "echo").catch((e) => note(e.code + " " + e.outcome));

const numbers = await q.subscribe("numbers", { limit: 10000 });
for (let i = 0; i < 10000; i++) await p.publish("numbers", i, { timeout });
await p.flush();
let next = 0;
for await (const m of numbers) next += m.json() === next;
await q.subscribe("other", () => {});
note(next);
</script>`

// The page comes from another origin than the gateway, and has the client as it is installed, without a bundler.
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
	site := httptest.NewServer(mux)
	defer site.Close()

	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_HTTP_TOKEN="+token)
	startAgent := func() *harness.Agent { return m.Agent("web", "--http", gateway, "--http-origin", site.URL) }
	agent := startAgent()
	b.Call("Page.navigate", browsertest.Object{"url": site.URL})
	const before = "unauthorized;echoed;unknown_node NOT DELIVERED;10000;"
	b.Shows("#log", before)
	agent.Parley("publish", "--acked", "orders.new", "2 teas").End(0)
	b.Shows("#orders", "2 teas")

	agent.Kill()
	b.Shows("#log", before+"lagged;")
	agent = startAgent()
	agent.Parley("publish", "--keep", "orders.new", "1 cake").End(0)
	b.Shows("#orders", "1 cake")
	agent.Parley("request", "--wait", "--topic", "echo", "@pages", "still there?").Await(`still there\?`)
	b.Call("Page.navigate", browsertest.Object{"url": "about:blank"})
}

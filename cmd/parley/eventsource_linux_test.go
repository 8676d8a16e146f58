//go:build integration

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/browsertest"
)

// eventSourcePage deliberately has no code for reconnecting.
const eventSourcePage = `<pre id=news></pre><pre id=events></pre><script>
async function follow(path, into) {
  const response = await fetch("/v1/tickets?scope=subscribe+news/*&scope=members+*", { method: "POST", headers: { Authorization: "Bearer %s" } });
  const source = new EventSource(path + "?ticket=" + (await response.json()).ticket);
  source.onopen = () => into.append("open;");
  source.addEventListener("message", (e) => into.append(JSON.parse(e.data).body + ";"));
  source.addEventListener("lagged", () => into.append("lagged;"));
}
follow("/v1/topics/news/today", news);
follow("/v1/events", events);
</script>`

func TestEventSourceResumesInChromium(t *testing.T) {
	h := newHost(t)
	b := browsertest.New(t)
	h.agent("web", "--http", "127.0.0.1:0")
	gateway := h.httpOf("web")
	target, err := url.Parse(gateway.url)
	b.Check(err)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport = gateway.client.Transport
	mux := http.NewServeMux()
	mux.Handle("/v1/", forward)
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, eventSourcePage, gateway.token)
	})
	proxy := httptest.NewServer(mux)
	defer proxy.Close()
	defer proxy.CloseClientConnections()

	b.Call("Page.navigate", browsertest.Object{"url": proxy.URL})
	b.Shows("#events", "open;")
	b.Shows("#news", "open;")
	gateway.call(202, "news/today", "POST", "/v1/topics/news/today", "one")
	b.Shows("#news", "open;one;")

	proxy.CloseClientConnections()
	gateway.call(202, "news/today", "POST", "/v1/topics/news/today", "two")
	b.Shows("#news", "open;one;open;two;")
	b.Shows("#events", "open;open;lagged;")
	b.Call("Page.navigate", browsertest.Object{"url": "about:blank"})
}

package netconn_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

func http2Client(node *parley.Node) *http.Client {
	return &http.Client{Transport: node.Net.HTTP2Transport("http")}
}

// startWeb2 is like startWeb, but serves both HTTP/1 and HTTP/2. Its handler takes one second for a POST.
func startWeb2(t *testing.T, c *parleytest.Cluster, name string) *http.Server {
	node := start(c, name)
	server := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Method == http.MethodPost {
			time.Sleep(time.Second)
		}
		w.Header().Set("Caller", parley.Caller(r).Node)
		fmt.Fprintf(w, "%s%s", name, body)
	})}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listen(t, node, "http"))
	must(t, node.Enter("api"))
	c.Converge()
	return server
}

func concurrently(count int, f func()) {
	var all sync.WaitGroup
	for range count {
		all.Go(f)
	}
	all.Wait()
}

func TestHTTP2FollowsTheGroup(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		client := http2Client(a)
		w1 := startWeb2(t, c, "w1")
		startWeb2(t, c, "w2")
		startWeb2(t, c, "w3")
		wantNames(t, responders(t, client), "w1", "w2", "w3")
		if s := a.Net.Stats(); s.Dialed != 3 {
			t.Errorf("got %+v, want 3 dials because connections are reused", s)
		}
		c.Kill("w2")
		time.Sleep(10 * time.Millisecond)
		wantNames(t, responders(t, client), "w1", "w3")
		must(t, w1.Shutdown(t.Context()))
		wantNames(t, responders(t, client), "w3")
	})
}

// The burst exceeds the stream limit of one HTTP/2 connection. About half of the requests first choose a group member
// that has no listener.
func TestHTTP2SharesConnections(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		must(t, start(c, "deaf").Enter("api"))
		startWeb2(t, c, "w1")
		c.SetLink("a", "w1", parleytest.Link{RoundTrip: 20 * time.Millisecond})
		post := func() {
			resp, err := http2Client(a).Post("http://~api/", "text/plain", &onceBody{Reader: strings.NewReader(" has it")})
			if err != nil {
				t.Error(err)
				return
			}
			if got := bodyOf(t, resp); got != "w1 has it" || resp.ProtoMajor != 2 || resp.Header.Get("Caller") != "a" {
				t.Errorf("got body %q over %s with headers %v, want w1's reply over HTTP/2 with caller a", got, resp.Proto, resp.Header)
			}
		}
		within(t, 1900*time.Millisecond, func() { concurrently(300, post) })
		if s := a.Net.Stats(); s.Dialed > 10 {
			t.Errorf("got %d connections, want at most 10", s.Dialed)
		}
	})
}

func TestConcurrentHTTP2RequestsToUnresponsiveNodeTimeOut(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, _ := start(c, "a"), start(c, "b")
		c.Cut("b")
		concurrently(5, func() {
			if _, err := http2Client(a).Get("http://b/"); !os.IsTimeout(err) {
				t.Error(err)
			}
		})
	})
}

func TestHTTP2TransportWithHTTP1Server(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		client := http2Client(start(c, "a"))
		startWeb(t, c, "old")
		c.SetLink("a", "old", parleytest.Link{RoundTrip: 20 * time.Millisecond})
		_, err := client.Get("http://old/")
		wantError(t, err, nil, "HTTP/1")

		req, err := http.NewRequest("GET", "http://old/", nil)
		must(t, err)
		req.Header.Set("Upgrade", "websocket")
		resp, err := client.Do(req)
		must(t, err)
		if got := bodyOf(t, resp); got != "old" {
			t.Errorf("got %q, want old", got)
		}
	})
}

package netconn_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func get(t testing.TB, client *http.Client, url string) string {
	t.Helper()
	resp, err := client.Get(url)
	must(t, err)
	return bodyOf(t, resp)
}

func bodyOf(t testing.TB, resp *http.Response) string {
	t.Helper()
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	must(t, err)
	return string(body)
}

// startWeb starts a member of @api whose HTTP handler responds with the node's name followed by the request body.
func startWeb(t *testing.T, c *parleytest.Cluster, name string) *parley.Node {
	node := start(c, name)
	go http.Serve(listen(t, node, "http"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s%s", name, body)
	}))
	must(t, node.Enter("api"))
	c.Converge()
	return node
}

// responders sends 60 requests to @api, and returns the sorted names of the nodes that responded.
func responders(t *testing.T, client *http.Client) []string {
	t.Helper()
	names := make(map[string]bool)
	for range 60 {
		names[get(t, client, "http://~api/")] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// Each handler waits until all requests have arrived, so every request needs a separate connection.
func TestThousandConcurrentRequests(t *testing.T) {
	testwait.Heavy(t)
	const requests = 1000
	onLoopback(t, func(t *testing.T, a, b *parley.Node) {
		var arrived sync.WaitGroup
		arrived.Add(requests)
		go http.Serve(listen(t, b, "http"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			arrived.Done()
			arrived.Wait()
			io.WriteString(w, r.URL.Path)
		}))
		var clients sync.WaitGroup
		for i := range requests {
			clients.Go(func() {
				path := fmt.Sprint("/", i)
				resp, err := a.HTTPClient().Get("http://b" + path)
				if err != nil {
					t.Error(err)
					arrived.Done()
					return
				}
				defer resp.Body.Close()
				if got, err := io.ReadAll(resp.Body); string(got) != path {
					t.Errorf("got %q, %v; want %q", got, err, path)
				}
			})
		}
		clients.Wait()
	})
}

func TestCallerIdentifiesRequestingNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "Node_2")
		go http.Serve(listen(t, b, "admin"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			caller := parley.Caller(r)
			fmt.Fprint(w, caller.Node, " ", caller.Proven, " ", r.RemoteAddr, " ", r.Host)
		}))
		got := get(t, &http.Client{Transport: a.Net.HTTPTransport("admin")}, "http://Node_2/")
		if want := fmt.Sprint("a ", a.Cluster.Identity() != nil, " a Node_2"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
	if caller := parley.Caller(httptest.NewRequest("GET", "/", nil)); caller != nil {
		t.Errorf("got caller %v for a request that did not arrive through Parley, want nil", caller)
	}
}

func TestRequestsFollowTheGroup(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		client := a.HTTPClient()
		w1 := startWeb(t, c, "w1")
		startWeb(t, c, "w2")
		wantNames(t, responders(t, client), "w1", "w2")
		if s := a.Net.Stats(); s.Dialed != 2 {
			t.Errorf("got %+v, want 2 dials because connections are reused", s)
		}

		c.Kill("w2")
		time.Sleep(10 * time.Millisecond)
		within(t, time.Second, func() { wantNames(t, responders(t, client), "w1") })
		startWeb(t, c, "w2")
		time.Sleep(5 * time.Second)
		wantNames(t, responders(t, client), "w1", "w2")

		must(t, w1.Cluster.Exit("api"))
		c.Converge()
		wantNames(t, responders(t, client), "w2")
	})
}

// onceBody is a request body that cannot be rewound. It counts calls of Close, and fails reads after the first one.
type onceBody struct {
	io.Reader
	closes atomic.Int32
}

func (b *onceBody) Read(p []byte) (int, error) {
	if b.closes.Load() > 0 {
		return 0, io.ErrClosedPipe
	}
	return b.Reader.Read(p)
}

func (b *onceBody) Close() error {
	b.closes.Add(1)
	return nil
}

func TestRequestBodySurvivesFailover(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		must(t, start(c, "deaf").Enter("api"))
		startWeb(t, c, "w1")
		post := func(url string) (*http.Response, error) {
			body := &onceBody{Reader: strings.NewReader(" has it")}
			resp, err := a.HTTPClient().Post(url, "text/plain", body)
			time.Sleep(6 * time.Second) // a member that failed a dial is tried last for 5 s; wait for that to expire
			if body.closes.Load() != 1 {
				t.Errorf("the body was closed %d times, want once", body.closes.Load())
			}
			return resp, err
		}
		for a.Net.Stats().PassedOver < 2 {
			resp, err := post("http://~api/")
			must(t, err)
			if got := bodyOf(t, resp); got != "w1 has it" {
				t.Errorf("got %q, want w1's name and the whole body", got)
			}
		}
		_, err := post("http://deaf/")
		wantError(t, err, netconn.ErrNoListener)
		_, err = post("http://~nobody/")
		wantError(t, err, cluster.ErrEmptyGroup)
	})
}

func TestURLs(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		client := start(c, "a").HTTPClient()
		must(t, startWeb(t, c, "w1").Cluster.SetTags(map[string]string{"role": "web"}))
		c.Converge()
		for _, url := range []string{"http://w1", "http://~api/x?y", "http://~role=web/", "http://user:secret@w1/"} {
			if got := get(t, client, url); got != "w1" {
				t.Errorf("%s: got %q, want w1", url, got)
			}
		}
		for url, advice := range map[string]string{
			"http://@api/":    "use http://~api",
			"http://api/":     "did you mean @api",
			"https://w1/":     "use http://",
			"http://w1:8080/": "HTTPTransport",
			"http://~/":       "group name",
		} {
			_, err := client.Get(url)
			wantError(t, err, nil, advice)
		}

		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "~api"})
		proxy.Transport = client.Transport
		recorder := httptest.NewRecorder()
		proxy.ServeHTTP(recorder, httptest.NewRequest("GET", "/", nil))
		if got := recorder.Body.String(); got != "w1" {
			t.Errorf("through a proxy: got %q, want w1", got)
		}
	})
}

// Package http does not cancel a dial when its request is canceled. Such dials must not accumulate while a node is
// unresponsive.
func TestCanceledRequestsLeaveNoQueuedDials(t *testing.T) {
	const requests, maxInFlight = 500, 64
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a", Mail: unicast.Config{Relay: unicast.RelayOff}})
		startWeb(t, c, "b")
		start(c, "m")
		c.CutLink("a", "b")
		client := a.HTTPClient()
		client.Timeout = time.Second
		var clients sync.WaitGroup
		for range requests {
			clients.Go(func() { client.Get("http://b/") })
		}
		clients.Wait()
		c.Heal()
		time.Sleep(time.Minute)
		if s := a.Net.Stats(); s.Dialed > maxInFlight {
			t.Errorf("got %d connections for requests that had timed out, want only those of dials already in flight", s.Dialed)
		}
	})
}

func TestUnresponsiveNodeIsReportedAsTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, _ := start(c, "a"), start(c, "b")
		_, err := a.HTTPClient().Get("http://b/")
		if os.IsTimeout(err) {
			t.Errorf("refused dial: got the timeout %v, want another error", err)
		}
		c.Cut("b")
		if _, err = a.HTTPClient().Get("http://b/"); !os.IsTimeout(err) {
			t.Errorf("unresponsive node: got %v, want a timeout", err)
		}
	})
}

// The member exits the group before it shuts down its HTTP server, as docs/go/connections.md recommends. Otherwise a
// POST could be sent on a reused connection that is being closed, and would not be retried.
func TestExitingGroupBeforeShutdownLosesNoRequest(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, leaving := start(c, "a"), start(c, "leaving")
		startWeb(t, c, "staying")
		ln := listen(t, leaving, "http")
		server := &http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: 2 * time.Second}
		must(t, leaving.Enter("api"))
		c.Converge()
		c.SetLink("a", "leaving", parleytest.Link{RoundTrip: 20 * time.Millisecond})
		defer dial(t, a, "leaving", "http").Close() // imitates a pooled connection that the client has never used

		ended := make(chan struct{})
		var clients sync.WaitGroup
		for range 8 {
			clients.Go(func() {
				for {
					select {
					case <-ended:
						return
					default:
					}
					resp, err := a.HTTPClient().Post("http://~api/", "text/plain", strings.NewReader("order"))
					if err != nil {
						t.Error(err)
						return
					}
					io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					time.Sleep(5 * time.Millisecond)
				}
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		err := leaving.Run(ctx, func(ctx context.Context) error {
			go server.Serve(ln)
			<-ctx.Done()
			ctx = context.WithoutCancel(ctx)
			err := leaving.Exit(ctx, "api")
			time.Sleep(time.Second)
			return errors.Join(err, server.Shutdown(ctx))
		})
		close(ended)
		clients.Wait()
		must(t, err)
	})
}

package server

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/api/apitest"
)

func publicRoutes() []route {
	return slices.DeleteFunc(slices.Clone(routes), func(rt route) bool { return rt.public == "" })
}

var fillPath = strings.NewReplacer("{node}", "n", "{session}", "s", "{seq}", "1").Replace

// A holder of the token can send and receive, but not administer the agent.
func TestPublicRoutes(t *testing.T) {
	want := []string{
		"POST /v1/nodes/{node}/send", "POST /v1/nodes/{node}/request", "POST /v1/nodes/{node}/push", "POST /v1/nodes/{node}/outbox",
		"POST /v1/broadcast", "POST /v1/topics/{topic}", "GET /v1/members",
		"GET /v1/events", "GET /v1/messages", "GET /v1/topics/{topic}", "GET /v1/ws", "POST /v1/tickets", "GET /v1/openapi.json",
	}
	r := newRig(t, nil)
	local := &Server{base: &base{}}
	var public []string
	for _, rt := range routes {
		if rt.local != "" && !slices.Contains(want, rt.method+" "+rt.local) {
			if got := r.do(rt.method, fillPath(rt.local), ""); got.status != 404 {
				t.Errorf("%s %s at the gateway: %d", rt.method, rt.local, got.status)
			}
		}
		if rt.public == "" {
			continue
		}
		public = append(public, rt.method+" "+rt.public)
		if got := r.do(rt.method, fillPath(rt.public), "", "Authorization"); got.status != 401 {
			t.Errorf("%s without the token: %d", rt.public, got.status)
		}
		if rt.public != rt.local {
			w := httptest.NewRecorder()
			if local.ServeHTTP(w, httptest.NewRequest(rt.method, fillPath(rt.public), nil)); w.Code != 400 {
				t.Errorf("%s at the socket: %d", rt.public, w.Code)
			}
		}
	}
	if !slices.Equal(public, want) {
		t.Errorf("the public routes are %q, want %q", public, want)
	}
	// An absolute URL can have an empty path, as the table has for "not public".
	if got := r.say("GET http://localhost HTTP/1.1\r\n" + auth + "\r\n"); got.status != 404 {
		t.Errorf("an empty path: %d", got.status)
	}
}

// Command lines of other versions send these requests, and parameters that this one lacks.
func TestLocalRoutesAreStable(t *testing.T) {
	gone, cancel := context.WithCancel(t.Context())
	cancel() // streams end at once
	for method, paths := range map[string]string{
		"GET":    "info members events listen providers lookup outbox outbox/n/1",
		"POST":   "join leave tags keys send request push ping broadcast listen/s/1 offer outbox outbox/n/1",
		"DELETE": "outbox/n/1",
	} {
		for path := range strings.FieldsSeq(paths) {
			w, srv := httptest.NewRecorder(), &Server{base: &base{agent: &apitest.Scripted{}}}
			srv.ServeHTTP(w, httptest.NewRequestWithContext(gone, method, "/v1/"+path+"?timeout=24h&future=1", strings.NewReader("null")))
			if w.Code != 200 {
				t.Errorf("%s %s: %d %s", method, path, w.Code, w.Body)
			}
		}
	}
}

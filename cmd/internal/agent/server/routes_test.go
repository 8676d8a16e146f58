package server

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
)

func publicRoutes() []route {
	return slices.DeleteFunc(slices.Clone(routes), func(rt route) bool { return rt.public == "" })
}

var fillPath = strings.NewReplacer("{node}", "n", "{session}", "s", "{seq}", "1").Replace

// A holder of the token can send and receive, but not administer the agent.
func TestPublicRoutes(t *testing.T) {
	want := []string{
		"POST /v1/nodes/{node}/send", "POST /v1/nodes/{node}/request", "POST /v1/nodes/{node}/push", "POST /v1/nodes/{node}/outbox",
		"POST /v1/broadcast", "POST /v1/topics/{topic}", "GET /v1/members", "GET /v1/events",
		"GET /v1/jobs/{job}/result", "POST /v1/jobs/{job}/retry", "DELETE /v1/jobs/{job}", "GET /v1/jobs/{job}",
		"GET /v1/messages", "GET /v1/topics/{topic}", "POST /v1/request-all", "GET /v1/ws", "POST /v1/tickets", "GET /v1/openapi.json",
	}
	r := newRig(t, nil)
	local := &Server{base: &base{}}
	var public []string
	for _, rt := range routes {
		if rt.local != "" && !slices.Contains(want, rt.method+" "+rt.local) {
			if got := r.do(rt.method, fillPath(rt.local), ""); got.status != 404 {
				t.Errorf("%s %s at the gateway: got %d, want 404", rt.method, rt.local, got.status)
			}
		}
		if rt.public == "" {
			continue
		}
		public = append(public, rt.method+" "+rt.public)
		if got := r.do(rt.method, fillPath(rt.public), "", "Authorization"); got.status != 401 {
			t.Errorf("%s without the token: got %d, want 401", rt.public, got.status)
		}
		if rt.public != rt.local {
			w := httptest.NewRecorder()
			if local.ServeHTTP(w, httptest.NewRequest(rt.method, fillPath(rt.public), nil)); w.Code != 400 {
				t.Errorf("%s at the socket: got %d, want 400", rt.public, w.Code)
			}
		}
	}
	if !slices.Equal(public, want) {
		t.Errorf("the public routes are %q, want %q", public, want)
	}
	// An absolute URL can have an empty path, which the route table uses to mean "not public".
	if got := r.doRaw("GET http://localhost HTTP/1.1\r\n" + auth + "\r\n"); got.status != 404 {
		t.Errorf("empty path: got %d, want 404", got.status)
	}
}

// Other versions of the parley command send these requests.
func TestLocalRoutesAreStable(t *testing.T) {
	for method, paths := range map[string]string{
		"GET":    "info members events providers lookup outbox outbox/n/1",
		"POST":   "join leave tags keys send request push ping broadcast offer outbox outbox/n/1",
		"DELETE": "outbox/n/1",
	} {
		for path := range strings.FieldsSeq(paths) {
			if w := askSocket(t, method, "/v1/"+path+"?timeout=24h"); w.Code != 200 {
				t.Errorf("%s %s: got %d %s, want 200", method, path, w.Code, w.Body)
			}
		}
	}
}

func askSocket(t *testing.T, method, target string) *httptest.ResponseRecorder {
	gone, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, localCaller{rights: rights.Owner}))
	cancel() // makes streams return immediately
	w, srv := httptest.NewRecorder(), &Server{base: &base{agent: &apitest.Scripted{}}}
	srv.ServeHTTP(w, httptest.NewRequestWithContext(gone, method, target, strings.NewReader("null")))
	return w
}

// If an unknown option were ignored, a call from a newer command would succeed with the wrong meaning.
func TestSocketRejectsUnknownOptions(t *testing.T) {
	for _, rt := range routes {
		if rt.local == "" {
			continue
		}
		w := askSocket(t, rt.method, fillPath(rt.local)+"?priority=1")
		if w.Code != 400 || !strings.Contains(w.Body.String(), "priority") || rt.isMessage() != strings.Contains(w.Body.String(), api.NotDelivered) {
			t.Errorf("%s %s: got %d %s, want 400 about priority", rt.method, rt.local, w.Code, w.Body)
		}
	}
	if w := askSocket(t, "POST", "/v1/send?node=n&topic=t&keep=true"); w.Code != 400 {
		t.Errorf("option of another message kind: got %d %s, want 400", w.Code, w.Body)
	}
}

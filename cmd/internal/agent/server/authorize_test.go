package server

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
)

func TestSocketGroupPermissionsOnEveryRoute(t *testing.T) {
	allowed := map[string]string{
		"GET": "members events info session recipients audience providers lookup jobs/{job} jobs/{job}/result",
		"POST": "send request push outbox broadcast broadcast/group publish groups ping rtt subscriptions backlog nearby " +
			"trace trace/owner dry-run dry-run/owner pipe connect expose expose/{id} jobs jobs/{job}/retry",
		"DELETE": "jobs/{job}",
	}
	refused := map[string]string{
		"GET":    "identity/feed outbox outbox/counts outbox/n/1",
		"POST":   "join forget tags keys charter revocations leave drain reload examine offer dial accept outbox/n/1",
		"DELETE": "outbox/n/1",
	}
	for _, rt := range routes {
		if rt.local == "" {
			continue
		}
		name := strings.TrimPrefix(fillPath(rt.local), "/v1/")
		isAllowed := slices.Contains(strings.Fields(allowed[rt.method]), name)
		if isAllowed == slices.Contains(strings.Fields(refused[rt.method]), name) {
			t.Errorf("%s %s must be in one of this test's lists", rt.method, name)
			continue
		}
		gone, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, localCaller{rights: rights.Program}))
		cancel() // make streams return immediately
		w, agent := httptest.NewRecorder(), &apitest.Scripted{}
		srv := &Server{base: &base{agent: agent, log: slog.New(slog.DiscardHandler)}}
		srv.ServeHTTP(w, httptest.NewRequestWithContext(gone, rt.method, "/v1/"+name, strings.NewReader("null")))
		if isAllowed == (w.Code == http.StatusForbidden) || !isAllowed && agent.Asked != "" {
			t.Errorf("%s %s: got %d %s and agent call %q, want allowed = %v", rt.method, name, w.Code, w.Body, agent.Asked, isAllowed)
		}
	}
}

// status returns the status code of a call without reading the response body.
func (r *rig) status(method, path string, headers ...string) int {
	r.t.Helper()
	resp, err := r.client.Do(r.request(method, path, "", headers...))
	noError(r.t, err)
	resp.Body.Close()
	return resp.StatusCode
}

// setTokens gives the gateway a token file with those lines.
func (r *rig) setTokens(lines ...string) {
	r.t.Helper()
	tokens, _, err := ParseTokens(strings.Join(lines, "\n"))
	noError(r.t, err)
	r.g.ReplaceTokens(tokens)
}

func TestScopesAgainstEveryRoute(t *testing.T) {
	t.Parallel()
	const asker = "request a.*;members *"
	scopes := []string{
		"send a.*", "request a.*", "push a.*", "outbox a.*", "broadcast a.*", "publish a.*", "subscribe a.*", "* a.*",
		"listen a.*", "watch a.*", "enter *", "members *", "* other", "listen other", "send default", "listen *", asker,
	}
	allowedBy := map[string][]string{
		"POST /v1/nodes/n/send?topic=a.b":       {"send a.*", "* a.*"},
		"POST /v1/nodes/n/send?":                {"send default"},
		"POST /v1/nodes/n/request?topic=a.b":    {"request a.*", "* a.*", asker},
		"POST /v1/request-all?to=*&topic=a.b":   {asker},
		"POST /v1/request-all?to=*&topic=c":     nil,
		"POST /v1/nodes/n/push?topic=a.b":       {"push a.*", "* a.*"},
		"POST /v1/nodes/n/outbox?topic=a.b":     {"outbox a.*", "* a.*"},
		"POST /v1/broadcast?topic=a.b":          {"broadcast a.*", "* a.*"},
		"POST /v1/topics/a.b?":                  {"publish a.*", "* a.*"},
		"GET /v1/topics/a.*.c?":                 {"subscribe a.*", "* a.*"},
		"GET /v1/topics/*.b?":                   nil,
		"GET /v1/messages?topic=a.b":            {"listen a.*", "listen *"},
		"GET /v1/messages?topic=a.b&watch=true": {"listen a.*", "listen *", "watch a.*"},
		"GET /v1/messages?topic=a.b&topic=c":    {"listen *"},
		"GET /v1/messages?":                     {"listen *"},
		"GET /v1/jobs/n/1?":                     {"outbox a.*", "* a.*"},
		"GET /v1/jobs/n/1/result?":              {"outbox a.*", "* a.*"},
		"DELETE /v1/jobs/n/1?":                  {"outbox a.*", "* a.*"},
		"POST /v1/jobs/n/1/retry?":              {"outbox a.*", "* a.*"},
		"GET /v1/members?":                      {"members *", asker},
		"GET /v1/events?":                       {"members *", asker},
		"POST /v1/tickets?scope=subscribe+a.b":  {"subscribe a.*", "* a.*"},
		"POST /v1/tickets?scope=subscribe+*":    nil,
		"GET /v1/ws?":                           scopes, // package session tests its frames
		"GET /v1/openapi.json?":                 scopes,
	}
	r := newRig(t, func(_ *HTTPConfig, l *limits) { *l = l.withClients(DefaultClients) })
	r.agent.setJob(api.Job{State: api.StateDone, Topic: "a.b", HasOptions: true, HasResult: true})
	const narrow = "Authorization: Bearer a-token-with-one-scope"
	untested := publicRoutes()
	for request, allowing := range allowedBy {
		method, path, _ := strings.Cut(request, " ")
		c := apiCall{gateway: r.g, r: r.request(method, path, "")}
		c.findRoute()
		untested = slices.DeleteFunc(untested, func(rt route) bool { return rt.method == method && rt.public == c.route.public })
		unscoped := r.status(method, path)
		if unscoped >= 300 && unscoped != http.StatusUpgradeRequired {
			t.Errorf("%s without scopes: got status %d, want success", request, unscoped)
		}
		for _, scope := range scopes {
			parts := strings.Split(scope, ";")
			r.setTokens(token, "a-token-with-one-scope "+strings.Join(parts, "\na-token-with-one-scope "))
			got := map[string]int{"token": r.status(method, path, "Authorization", narrow)}
			if c.route.stream {
				got["ticket"] = r.status(method, path+"&ticket="+r.ticketFor(url.Values{"scope": parts}.Encode()), "Authorization")
				got["token's ticket"] = r.status(method, path+"&ticket="+r.ticketFor("", "Authorization", narrow), "Authorization")
			}
			want := http.StatusForbidden
			if strings.HasPrefix(path, api.PathJobs) {
				want = http.StatusNotFound
			}
			if slices.Contains(allowing, scope) {
				want = unscoped
			}
			for holder, status := range got {
				if status != want {
					t.Errorf("%s by a %s with %q: %d, want %d", request, holder, scope, status, want)
				}
			}
		}
	}
	for _, rt := range untested {
		t.Errorf("%s %s lacks a row in this test", rt.method, rt.public)
	}

	r.setTokens(token + " send default")
	if got := r.status("POST", "/v1/nodes/n/send", "Parley-Topic: other"); got != http.StatusForbidden {
		t.Errorf("topic in the header: got status %d, want 403", got)
	}
}

func TestTicketIsNeverUnscoped(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if got := r.do("POST", "/v1/tickets", ""); got.status != http.StatusBadRequest || !strings.Contains(got.body, "?scope=") {
		t.Errorf("with an unscoped token: got %d %s, want 400 and an example", got.status, got.body)
	}
	r.setTokens(token + " subscribe a")
	for topic, want := range map[string]int{"a": http.StatusOK, "b": http.StatusForbidden} {
		if got := r.status("GET", "/v1/topics/"+topic+"?ticket="+r.ticketFor(""), "Authorization"); got != want {
			t.Errorf("topic %s with the scopes of the token: got %d, want %d", topic, got, want)
		}
	}
}

func TestMisspeltScopeGetsNoTicket(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, call := range []struct{ query, body string }{
		{query: "scope="}, {query: "scopes=send+a"}, {query: "scope=send+a&scope=subscibe+a"},
		{query: "scope=send" + strings.Repeat("+a", maxScopeBytes)},
		{body: "scope=send+a"}, {body: `{"scopes":["send a"]}`},
	} {
		if got := r.do("POST", "/v1/tickets?"+call.query, call.body); got.status != http.StatusBadRequest {
			t.Errorf("%.80v: got %d %s, want 400", call, got.status, got.body)
		}
	}
}

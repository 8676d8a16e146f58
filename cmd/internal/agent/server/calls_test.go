package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestCallsReachTheAgent(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.reply = []byte("re:\x00\xff")
	r.agent.receipt = api.Receipt{ID: "1", Reliable: true, Members: 1, Handled: []string{"node2"}}
	for _, test := range []struct {
		name, method, path, body, header string
		asked                            string
		status                           int
		answer                           string // prefix of the response body
	}{
		{"send", "POST", "/v1/nodes/node2/send", "hello", "", `send {Node:node2 Topic:default Wait:false} "hello"`, 200, `{"node":"node2","topic":"default","bytes":5,"outcome":"handled","time_ms":`},
		{"send nothing", "POST", "/v1/nodes/node2/send", "", "", `send {Node:node2 Topic:default Wait:false} ""`, 200, `{"node":"node2"`},
		{"topic in the query", "POST", "/v1/nodes/node2/send?topic=a%20b&wait=true&timeout=1m", "\x00\xff", "", `send {Node:node2 Topic:a b Wait:true} "\x00\xff"`, 200, `{"node":"node2","topic":"a b","bytes":2`},
		{"topic in the header", "POST", "/v1/nodes/node2/send", "x", "Parley-Topic: orders", `send {Node:node2 Topic:orders Wait:false} "x"`, 200, `{"node"`},
		{"the same topic twice", "POST", "/v1/nodes/node2/send?topic=orders", "x", "Parley-Topic: orders", `send {Node:node2 Topic:orders Wait:false} "x"`, 200, `{"node"`},
		{"request", "POST", "/v1/nodes/node2/request", "hello", "", `request {Node:node2 Topic:default Wait:false} "hello"`, 200, "re:\x00\xff"},
		{"escaped name", "POST", "/v1/nodes/no%64e2/send", "x", "", `send {Node:node2 Topic:default Wait:false} "x"`, 200, `{"node":"node2"`},
		{"broadcast", "POST", "/v1/broadcast?topic=t", "x", "", `broadcast t false "x"`, 202, `{"id":"1"`},
		{"reliable", "POST", "/v1/broadcast?reliable=true", "x", "", `broadcast default true "x"`, 200, `{"id":"1","reliable":true,"members":1,"handled":["node2"]}`},
		{"members", "GET", "/v1/members", "", "", "members", 200, `{"members":[{"name":"node1","addr":"127.0.0.1:7946","status":"alive","tags":{"role":"web"},"services":{"unicast-rep":"tcp://127.0.0.1:1"},"instance":"1f","epoch":7,"since":"2026-07-01T12:00:00.5Z","self":true,"stale":true}`},
	} {
		t.Run(test.name, func(t *testing.T) {
			before := len(r.agent.recordedCalls())
			got := r.do(test.method, test.path, test.body, test.header)
			if got.status != test.status || !strings.HasPrefix(got.body, test.answer) {
				t.Errorf("%d %s, want %d %s", got.status, got.body, test.status, test.answer)
			}
			if asked := r.agent.recordedCalls()[before:]; !slices.Equal(asked, []string{test.asked}) {
				t.Errorf("the agent was asked %q, want %q", asked, test.asked)
			}
			if got.header.Get("Cache-Control") != "no-store" || got.header.Get("X-Content-Type-Options") != "nosniff" {
				t.Errorf("got headers %v, want no-store and nosniff", got.header)
			}
		})
	}
}

func TestInvalidParametersAreRejected(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for path, words := range map[string]string{
		"/v1/nodes/n/send?topc=x":             "did you mean topic?",
		"/v1/nodes/n/send?reliable=true":      "accepts topic, timeout, wait",
		"/v1/nodes/n/send?topic=a&topic=b":    "2 times",
		"/v1/nodes/n/send?wait=yes":           "not true or false",
		"/v1/nodes/n/send?timeout=soon":       "500ms",
		"/v1/nodes/n/send?timeout=0s":         "500ms",
		"/v1/nodes/n/send?timeout=-1s":        "500ms",
		"/v1/nodes/n/send?timeout=25h":        "24h0m0s",
		"/v1/nodes/@g/send?owner=":            "owner is empty",
		"/v1/nodes/n/send?a;b":                "query",
		"/v1/nodes/n/send?%zz":                "query",
		"/v1/broadcast?wait=true":             "accepts topic, timeout, reliable",
		"/v1/broadcast?reliable=maybe":        "not true or false",
		"/v1/tickets?for=me":                  "accepts scope",
		"/v1/nodes/n/send?ticket=x&topic=abc": "unknown parameter \"ticket\"",
	} {
		got := r.do("POST", path, "x")
		if f := got.fault(t); got.status != 400 || f.Code != api.CodeUsage || !strings.Contains(f.Message, words) {
			t.Errorf("%s: got %d %s, want 400 with %q", path, got.status, got.body, words)
		} else if carries := !strings.HasPrefix(path, "/v1/tickets"); carries != (f.Outcome == api.NotDelivered) {
			t.Errorf("%s: got outcome %q, want NOT DELIVERED only for calls that carry a message", path, f.Outcome)
		}
	}
	for _, path := range []string{"/v1/members?x", "/v1/events?topic=a", "/v1/messages?topic=a*b", "/v1/messages?" + strings.Repeat("topic=a&", 64+1), "/v1/openapi.json?x=y"} {
		if got := r.do("GET", path, ""); got.status != 400 {
			t.Errorf("%s: got %d %s, want 400", path, got.status, got.body)
		}
	}
	got := r.do("POST", "/v1/nodes/n/send?topic=a", "x", "Parley-Topic: b")
	if got.status != 400 || !strings.Contains(got.body, "more than one topic") {
		t.Errorf("two topics: got %d %s, want 400", got.status, got.body)
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestFaultsCarryStatusAndOutcome(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, code := range api.Codes() {
		for _, outcome := range []string{api.NotDelivered, api.Unknown, api.HandlerFailed} {
			r.agent.setErr(fmt.Errorf("wrapped: %w", api.NewFault(code, outcome, "what, whom\xff", errors.New("cause"))))
			got := r.do("POST", "/v1/nodes/n/send", "x")
			want := api.Fault{Code: code, Message: "what, whom\uFFFD", Outcome: outcome}
			if f := got.fault(t); outcome == api.NotDelivered && got.status != statusOf(code) || !reflect.DeepEqual(f, want) {
				t.Errorf("%s: got %d %+v, want %+v", code, got.status, f, want)
			}
		}
	}
	r.agent.setErr(errors.New("out of the blue"))
	if got := r.do("POST", "/v1/nodes/n/send", "x"); got.status != 424 || got.fault(t).Outcome != api.Unknown {
		t.Errorf("plain error: got %d %s, want 424 with an unknown outcome", got.status, got.body)
	}
	if got := r.do("GET", "/v1/members", ""); got.status != 500 || got.fault(t).Outcome != "" {
		t.Errorf("members: got %d %s, want 500 without an outcome", got.status, got.body)
	}
}

func TestPartialBroadcast(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.receipt = api.Receipt{Reliable: true, Members: 2, Handled: []string{"a"}, Failed: map[string]api.Failure{"b": {Error: "why", Outcome: api.Unknown}}}
	got := r.do("POST", "/v1/broadcast?reliable=true", "x")
	f := got.fault(t)
	if got.status != 424 || f.Code != api.CodePartial || f.Receipt == nil || f.Receipt.Failed["b"].Error != "why" || f.Receipt.Handled[0] != "a" {
		t.Errorf("got %d %s, want 424 with CodePartial and the receipt", got.status, got.body)
	}
}

func TestBroadcastWithoutListeners(t *testing.T) {
	r := newRig(t, nil)
	r.agent.receipt = api.Receipt{Reliable: true, Members: 1, Failed: map[string]api.Failure{"b": {Outcome: api.NotDelivered, Code: api.CodeNoListener}}}
	got := r.do("POST", "/v1/broadcast?reliable=true", "x")
	if f := got.fault(t); got.status != 502 || f.Code != api.CodeNoListener || f.Outcome != api.NotDelivered || f.Receipt == nil {
		t.Errorf("got %d %s, want 502 with CodeNoListener and the receipt", got.status, got.body)
	}
}

func TestTimeout(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.block = make(chan struct{})
	start := time.Now()
	got := r.do("POST", "/v1/nodes/n/request?timeout=30ms", "x")
	if f := got.fault(t); got.status != 424 || f.Code != api.CodeTimeout || f.Outcome != api.Unknown {
		t.Errorf("got %d %s, want 424 with CodeTimeout and an unknown outcome", got.status, got.body)
	}
	if took := time.Since(start); took < 30*time.Millisecond {
		t.Errorf("timed out after %v, want at least 30ms", took)
	}
}

func TestPanicIsRecoveredAndHidden(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.g.agent = panicking{r.agent}
	if got := r.do("GET", "/v1/members", ""); got.status != 500 || got.fault(t).Code != api.CodeInternal || strings.Contains(got.body, "secret") {
		t.Errorf("got %d %s, want 500 without the panic value", got.status, got.body)
	}
	if got := r.do("POST", "/v1/tickets?scope=members+*", ""); got.status != 201 || r.g.Stats().Panics != 1 {
		t.Errorf("after the panic: got %d, %+v; want 201 and 1 panic", got.status, r.g.Stats())
	}
}

type panicking struct{ *fakeAgent }

func (panicking) Members(context.Context) ([]api.Member, error) { panic("secret") }

func TestWrongMethodIsRejected(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	methods := make(map[string][]string)
	for _, rt := range publicRoutes() {
		methods[rt.public] = append(methods[rt.public], rt.method)
	}
	for public, allowed := range methods {
		path, allow := fillPath(public), strings.Join(allowed, ", ")
		for _, method := range []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "PROPFIND", "get"} {
			if strings.Contains(allow, method) {
				continue
			}
			got := r.do(method, path, "")
			if got.status != http.StatusMethodNotAllowed || method != "HEAD" && got.fault(t).Code != api.CodeMethod {
				t.Errorf("%s %s: got %d %s, want 405", method, path, got.status, got.body)
			}
			if got.header.Get("Allow") != allow {
				t.Errorf("%s %s: got Allow %q, want %q", method, path, got.header.Get("Allow"), allow)
			}
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestNoRetryStatusAfterHandling(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, code := range api.Codes() {
		for _, outcome := range []string{api.Unknown, api.HandlerFailed} {
			r.agent.setErr(api.NewFault(code, outcome, "why", nil))
			for _, path := range []string{"/v1/nodes/n/send", "/v1/nodes/n/request", "/v1/broadcast"} {
				if got := r.do("POST", path, "x"); got.status != 424 || got.header.Get("Retry-After") != "" || got.fault(t).Code != code {
					t.Errorf("%s, %s, %s: got %d %v, want 424 without Retry-After", path, code, outcome, got.status, got.header)
				}
			}
		}
	}
}

func TestIdempotencyKey(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	lastKey := func() string {
		asked := r.agent.recordedCalls()
		_, key, _ := strings.Cut(asked[len(asked)-1], `"x"`)
		return key
	}
	for _, path := range []string{"/v1/nodes/n/send", "/v1/nodes/n/request"} {
		key := func(header string) string {
			r.do("POST", path, "x", "Idempotency-Key: "+header)
			return lastKey()
		}
		if bare, quoted := key("k1"), key(`"k2"`); bare != "k1" || quoted != "k2" {
			t.Errorf("%s: got keys %q and %q, want k1 and k2", path, bare, quoted)
		}
		long := strings.Repeat("k", 200)
		if k := key(long); len(k) != 64 || k != key(long) || k == key(long+"2") {
			t.Errorf("%s: a long key became %q, want a stable 64-character hash", path, k)
		}
	}
	c := r.dial("/v1/ws")
	c.send(`{"type":"send","node":"n","key":"k3","body":"x"}`)
	if c.receive(); lastKey() != "k3" {
		t.Errorf("got frame key %q, want k3", lastKey())
	}
	for name, got := range map[string]answer{
		"broadcast": r.do("POST", "/v1/broadcast", "x", "Idempotency-Key: k"),
		"empty":     r.do("POST", "/v1/nodes/n/send", "x", `Idempotency-Key: ""`),
		"two":       r.do("POST", "/v1/nodes/n/send", "x", "Idempotency-Key: a", "Idempotency-Key: b"),
	} {
		if got.status != 400 || got.fault(t).Outcome != api.NotDelivered {
			t.Errorf("%s: got %d %s, want 400, not delivered", name, got.status, got.body)
		}
	}
}

func TestBroadcastWithUnreachedMembers(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.receipt = api.Receipt{Reliable: true, Members: 1, Handled: []string{"a"}, Unreached: map[string]api.Failure{"b": {Error: "failed", Outcome: api.NotDelivered}}}
	c := r.dial("/v1/ws")
	for alive, status := range map[string]int{"false": 424, "true": 200} {
		if got := r.do("POST", "/v1/broadcast?reliable=true&alive="+alive, "x"); got.status != status || !strings.Contains(got.body, `"b":{`) {
			t.Errorf("alive=%s: got %d %s, want %d and node b listed", alive, got.status, got.body, status)
		}
		c.send(`{"type":"broadcast","reliable":true,"alive":` + alive + `}`)
		if got := c.receive(); (got.Error == nil) != (status == 200) {
			t.Errorf("alive=%s: got frame %+v, want an error only for alive=false", alive, got)
		}
	}
}

// Each entry point formats the advice in its own syntax. The reason stays unchanged, because it may quote another
// program.
func TestAdviceIsWordedByTheEntryPoint(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	const reason = "usage: tool --timeout N --wait"
	advice := api.Advise("try %s, %s, %s or %s", api.OptionWait, api.OptionOwner, api.OptionKey, api.Command("listen --topic t"))
	r.agent.setErr(api.Explain(api.CodeNoListener, api.NotDelivered, reason, advice, nil))

	f := r.do("POST", "/v1/nodes/n/send", "x").fault(t)
	if want := reason + `; try wait=true, owner, Idempotency-Key or "parley listen --topic t"`; f.Message != want || f.Reason != "" {
		t.Errorf("gateway: got %+v, want %s", f, want)
	}
	c := r.dial("/v1/ws")
	c.send(`{"type":"send","node":"n"}`)
	if got, want := c.receive().Error.Message, reason+`; try "wait":true, "owner", "key" or "parley listen --topic t"`; got != want {
		t.Errorf("websocket: got %s, want %s", got, want)
	}
}

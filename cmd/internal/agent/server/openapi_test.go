package server

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// operation is the entry of openapi.json for one method and path.
type operation map[string]any

// operations returns all operations, with keys such as "POST /v1/broadcast".
func (d *document) operations() map[string]operation {
	out := make(map[string]operation)
	for path, item := range d.at("paths").(map[string]any) {
		for method, op := range item.(map[string]any) {
			out[strings.ToUpper(method)+" "+path] = op.(map[string]any)
		}
	}
	return out
}

// parameters returns the parameter names of op by location: path, query or header.
func (d *document) parameters(op operation) map[string][]string {
	out := make(map[string][]string)
	for _, p := range op["parameters"].([]any) {
		param, _ := d.follow(p.(map[string]any))
		in := param["in"].(string)
		out[in] = append(out[in], param["name"].(string))
	}
	security, _ := op["security"].([]any)
	for _, s := range security {
		for name := range s.(map[string]any) {
			if scheme := d.at("components", "securitySchemes", name).(map[string]any); scheme["in"] == "query" {
				out["query"] = append(out["query"], scheme["name"].(string))
			}
		}
	}
	return out
}

// openapi.json must list exactly the public routes and their parameters.
func TestOpenAPIRoutes(t *testing.T) {
	d := openDocument(t)
	if d.at("openapi") != "3.1.0" {
		t.Error("the OpenAPI version is not 3.1.0")
	}
	ops := d.operations()
	all := map[string]bool{}
	for _, rt := range publicRoutes() {
		for _, name := range rt.query {
			all[name] = true
		}
	}
	ids := map[string]bool{}
	for _, rt := range publicRoutes() {
		name := rt.method + " " + rt.public
		op, ok := ops[name]
		if !ok {
			t.Errorf("%s is not described", name)
			continue
		}
		delete(ops, name)
		ids[op["operationId"].(string)] = true
		params := d.parameters(op)
		if has := slices.Contains(params["path"], "node"); has != strings.Contains(rt.public, "{node}") || len(params["path"]) > 1 {
			t.Errorf("%s: path parameters %v do not match the path", name, params["path"])
		}
		if _, body := op["requestBody"]; body != rt.isMessage() {
			t.Errorf("%s: got requestBody = %v, want the opposite", name, body)
		}
		events := strings.Contains(fmt.Sprint(op["responses"]), "text/event-stream")
		if slices.Contains(params["header"], headerTopic) != (rt.isMessage() && rt.public != pathTopic) || slices.Contains(params["header"], "Last-Event-ID") != events {
			t.Errorf("%s: header parameters %v do not match the route", name, params["header"])
		}
		// The route must accept exactly the documented query parameters.
		for param := range all {
			err := rt.checkPublicQuery(url.Values{param: {"x"}})
			if described := slices.Contains(params["query"], param); described != (err == nil) {
				t.Errorf("%s: parameter %s has documented = %v, but the route returns %v", name, param, described, err)
			}
		}
		for _, param := range params["query"] {
			if !all[param] {
				t.Errorf("%s: no route accepts the documented parameter %s", name, param)
			}
		}
	}
	for name := range ops {
		t.Errorf("%s is documented but has no route", name)
	}
	if len(ids) != len(publicRoutes()) {
		t.Errorf("got operation IDs %v, want a unique one for each route", ids)
	}
}

// nonGatewayCodes lists the codes that the gateway never returns, with the reason. openapi.json omits them.
var nonGatewayCodes = map[api.Code]string{
	api.CodeAmbiguous:    "the command line chooses among agents",
	api.CodeNameConflict: "it ends the agent",
	api.CodeTaken:        "the gateway offers nothing",
	api.CodeNoKey:        "only the command takes a missing key for an error",
}

func TestOpenAPICodes(t *testing.T) {
	d := openDocument(t)
	var want []string
	for _, c := range api.Codes() {
		if nonGatewayCodes[c] == "" {
			want = append(want, string(c))
		}
	}
	slices.Sort(want)
	var got []string
	for _, c := range d.at("components", "schemas", "Error", "properties", "code", "enum").([]any) {
		got = append(got, c.(string))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got documented codes %q, want %q", got, want)
	}
	for _, kind := range frame.ClientTypes() {
		known := frame.Fields(kind)
		found := false
		for _, s := range d.at("components", "schemas", "ClientFrame", "oneOf").([]any) {
			properties := s.(map[string]any)["properties"].(map[string]any)
			if properties["type"].(map[string]any)["const"] == kind {
				found = true
				if fields := slices.Sorted(maps.Keys(properties)); !slices.Equal(fields, known) {
					t.Errorf("%s: got documented fields %q, want %q", kind, fields, known)
				}
			}
		}
		if !found {
			t.Errorf("a frame of type %s is not described", kind)
		}
	}
}

// specChecker validates responses against openapi.json and records which ones it has seen.
type specChecker struct {
	*document
	*rig
	ops  map[string]operation
	seen map[string]bool // keys such as "POST /v1/broadcast 200"
}

func (w *specChecker) response(op string, status int) map[string]any {
	w.rig.t.Helper()
	responses := w.ops[op]["responses"].(map[string]any)
	resp, ok := responses[strconv.Itoa(status)].(map[string]any)
	if !ok {
		w.rig.t.Errorf("%s answers %d, which is not described", op, status)
		return nil
	}
	w.seen[fmt.Sprint(op, " ", status)] = true
	resp, _ = w.follow(resp)
	return resp
}

// checkResponse validates one response of op.
func (w *specChecker) checkResponse(op string, got answer) {
	w.rig.t.Helper()
	resp := w.response(op, got.status)
	content, _ := resp["content"].(map[string]any)
	kind := got.header.Get("Content-Type")
	media, ok := content[kind].(map[string]any)
	if !ok {
		w.rig.t.Errorf("%s: %d has a %s, which is not described", op, got.status, kind)
		return
	}
	if kind == "application/json" {
		for _, bad := range w.check(media["schema"].(map[string]any), decodeJSON(w.rig.t, []byte(got.body)), op, "") {
			w.rig.t.Errorf("%s, in %.300s", bad, got.body)
		}
	}
}

// call makes a call and validates its response.
func (w *specChecker) call(op string, status int, query, body string, headers ...string) {
	w.rig.t.Helper()
	method, path, _ := strings.Cut(op, " ")
	got := w.do(method, strings.Replace(path, "{node}", "node2", 1)+query, body, headers...)
	if got.status != status {
		w.rig.t.Errorf("%s%s: %d %s, want %d", op, query, got.status, got.body, status)
	}
	w.checkResponse(op, got)
}

// TestOpenAPIResponses provokes every documented status of every operation. Each response, event and frame must match
// its description, and everything documented must occur.
func TestOpenAPIResponses(t *testing.T) {
	d := openDocument(t)
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.streams, l.tickets = 4, 1 })
	hasty := newRig(t, func(_ *HTTPConfig, l *limits) { l.body = time.Millisecond })
	w := &specChecker{document: d, rig: r, ops: d.operations(), seen: make(map[string]bool)}
	a := r.agent
	const send, request, broadcast = "POST /v1/nodes/{node}/send", "POST /v1/nodes/{node}/request", "POST /v1/broadcast"
	const push, outbox = "POST /v1/nodes/{node}/push", "POST /v1/nodes/{node}/outbox"
	messages := []string{send, request, push, outbox, broadcast, "POST " + pathTopic}

	// Successful calls.
	a.reply = []byte("re\xff")
	w.call(send, 200, "?topic=t&timeout=1m&wait=true", "x")
	w.checkResponse(send, w.do("POST", "/v1/nodes/@workers/send?owner=k&idempotent=true", "x"))
	w.call(request, 200, "", "x", "Parley-Topic: t")
	w.call(push, 202, "?wait=true", "x")
	w.checkResponse(push, w.do("POST", "/v1/nodes/@workers/push", "x"))
	w.call(outbox, 202, "?ttl=1h&force=true", "x", "Idempotency-Key: k")
	a.receipt = api.Receipt{Members: 1}
	w.call(broadcast, 202, "", "x")
	a.receipt = api.Receipt{ID: "1", Reliable: true, Members: 2, Handled: []string{"a"}, Written: []string{"b"}}
	w.call(broadcast, 200, "?reliable=true", "x")
	a.receipt.Failed = map[string]api.Failure{"c": {Error: "why", Outcome: api.Unknown, Code: api.CodeTimeout, Denied: true}}
	a.receipt.Unreached = a.receipt.Failed
	w.call(broadcast, 424, "?reliable=true", "x")
	a.receipt.Failed, a.receipt.Unreached = nil, nil
	w.call("GET /v1/members", 200, "", "")
	w.call("GET /v1/openapi.json", 200, "", "")
	w.call("POST /v1/tickets", 400, "", "")
	w.call("POST /v1/tickets", 201, "?scope=members+*", "")
	w.call("POST /v1/tickets", 429, "?scope=members+*", "")

	w.jobs()
	w.queries()

	// Requests that the gateway rejects.
	for op := range w.ops {
		w.call(op, 400, "?no=1", "")
		w.call(op, 401, "", "", "Authorization")
		w.call(op, 403, "", "", "Host: evil.example")
		w.call(op, 403, "", "", "Origin: https://evil.example")
	}
	w.call("GET /v1/ws", 426, "", "")
	for _, op := range append(messages, "POST "+pathRequestAll) {
		_, path, _ := strings.Cut(op, " ")
		var query string
		if path == pathRequestAll {
			query = "?to=*"
		}
		path = strings.Replace(path, "{node}", "n", 1) + query
		w.checkResponse(op, r.doRaw("POST "+path+" HTTP/1.1\r\n"+auth+"Content-Length: 2000000\r\n\r\n")) // 413
		w.checkResponse(op, hasty.doRaw("POST "+path+" HTTP/1.1\r\n"+auth+"Content-Length: 10\r\n\r\nx")) // 408
		testwait.For(t, "the memory is released", func() bool { return r.g.bodies.take(r.g.limits.bodies) })
		w.call(op, 429, query, "x")
		r.g.bodies.give(r.g.limits.bodies)
	}
	// Errors for unknown paths and methods belong to no operation, so only their schema is checked.
	for method, path := range map[string]string{"GET": "/nothing", "PUT": "/v1/members"} {
		d.valid("Error", []byte(r.do(method, path, "").body))
	}

	// Faults from the agent.
	for _, code := range api.Codes() {
		a.setErr(api.NewFault(code, api.NotDelivered, "why", nil))
		if nonGatewayCodes[code] != "" || code == api.CodeMethod || code == api.CodeCanceled {
			continue // a cancelled call has no client left to read the response
		}
		for _, op := range messages {
			needsNode, hasKey := op == send || op == request || op == push, op == send || op == request || op == outbox
			switch status := statusOf(code); {
			case !needsNode && (status == 404 || status == 410), !hasKey && code == api.CodeKeyReused, op != outbox && code == api.CodeDiskFull:
				continue
			}
			w.call(op, statusOf(code), "", "x")
		}
	}
	denial := api.Explain(api.CodeRefused, api.NotDelivered, "why", api.Advise("add a rule"), nil).Suggesting("did you mean this?")
	denial.Denied = true
	a.setErr(denial)
	w.call(send, 502, "", "x")
	line, _, _ := strings.Cut(r.do("POST", pathRequestAll+"?to=@live", "").body, "\n")
	d.valid("Reply", []byte(line))
	a.setErr(errors.New("out of the blue"))
	w.call("GET /v1/members", 500, "", "")
	a.setErr(nil)

	// Streams.
	member := &api.Member{Name: "node2", Status: "alive", Tags: map[string]string{}, Services: map[string]string{}, Instance: "1f"}
	stopped := api.NewFault(api.CodeUnreachable, "", "the agent is shutting down", nil)
	kinds := []string{"joined", "updated", "left", "failed", "conflict"}
	s := w.watch("GET /v1/events")
	for _, kind := range kinds {
		a.events <- api.Event{Type: kind, Time: time.Now(), Member: member}
		w.event(s, kind)
	}
	a.events <- api.Event{Type: "lagged", Time: time.Now(), Lost: 3}
	w.event(s, "lagged")
	a.ended = stopped
	close(a.events)
	w.event(s, "fault")

	s.close()
	w.topics()
	testwait.For(t, "the streams have ended", func() bool { return r.g.Stats().Streams == 0 })
	s = w.watch("GET /v1/messages")
	w.event(s, "lagged") // resumed
	a.records <- message(1, "text")
	w.event(s, "message")
	binary := message(2, "\xff")
	binary.Message.Proven, binary.Message.Group = true, "@workers"
	binary.Message.Headers, _ = api.ParseHeaders([]string{"a=b"})
	binary.Message.JobID, binary.Message.Attempt, binary.Message.WantsResult = "@workers/1", 2, true
	a.records <- binary
	w.event(s, "message")
	plain := message(3, "from another program")
	plain.Message.From, plain.Message.Plain, plain.Message.Remote = "", true, "192.0.2.1:4000"
	a.records <- plain
	w.event(s, "message")
	w.frames()
	close(a.records)
	w.event(s, "fault")
	s.close()

	testwait.For(t, "the streams have ended", func() bool { return r.g.Stats().Streams == 0 })
	if !r.g.streams.take(r.g.limits.streams) {
		t.Fatal("the streams did not release their slots")
	}
	for _, op := range []string{"GET /v1/events", "GET /v1/messages", "GET /v1/ws", "GET " + pathTopic, "GET " + pathJobResult} {
		w.call(op, 429, "", "")
	}

	// A closed gateway answers every operation with 503.
	closed := newRig(t, nil)
	if err := closed.g.Close(); err != nil {
		t.Fatal(err)
	}
	for op := range w.ops {
		method, path, _ := strings.Cut(op, " ")
		rec := httptest.NewRecorder()
		closed.g.ServeHTTP(rec, httptest.NewRequest(method, path, nil))
		if rec.Code != 503 {
			t.Errorf("%s: got %d, want 503", op, rec.Code)
		}
		w.checkResponse(op, answer{rec.Code, rec.Header(), rec.Body.String(), true})
	}

	for op, o := range w.ops {
		for status, resp := range o["responses"].(map[string]any) {
			if !w.seen[op+" "+status] {
				t.Errorf("%s: status %s is documented but never occurred", op, status)
			}
			described, _ := w.follow(resp.(map[string]any))
			content, _ := described["content"].(map[string]any)
			events, _ := content["text/event-stream"].(map[string]any)
			names, _ := events["x-events"].(map[string]any)
			for name := range names {
				if !w.seen[op+" "+name] {
					t.Errorf("%s: event %s is documented but never occurred", op, name)
				}
			}
		}
	}
	d.checkAllSeen()
}

// opStream is an open stream together with its operation.
type opStream struct {
	*stream
	op     string
	events map[string]any // the documented events
}

func (w *specChecker) watch(op string) opStream {
	w.rig.t.Helper()
	_, path, _ := strings.Cut(op, " ")
	var headers []string
	if path == "/v1/messages" {
		headers = []string{"Last-Event-ID: x"}
	}
	content := w.response(op, http.StatusOK)["content"].(map[string]any)
	return opStream{w.stream(path, headers...), op, content["text/event-stream"].(map[string]any)["x-events"].(map[string]any)}
}

func (w *specChecker) event(s opStream, name string) {
	w.rig.t.Helper()
	e, ok := s.next()
	schema, described := s.events[e.name].(map[string]any)
	if !ok || !described || e.name != name || e.id == "" {
		w.rig.t.Fatalf("%s: %+v, want %s", s.op, e, name)
	}
	w.seen[s.op+" "+name] = true
	for _, bad := range w.check(schema, decodeJSON(w.rig.t, []byte(e.data)), s.op, "") {
		w.rig.t.Errorf("%s, in %s", bad, e.data)
	}
}

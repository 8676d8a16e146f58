package server

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Audience returns two live nodes and one failed node by default. The group @none is empty.
func (s *fakeAgent) Audience(_ context.Context, to api.SendOptions) (api.Audience, error) {
	switch to.Node {
	case "@none":
		return api.Audience{}, api.NewFault(api.CodeEmptyGroup, api.NotDelivered, "no members", nil).Suggesting("did you mean @secret?")
	case "@slow":
		return api.Audience{}, api.NewFault(api.CodeTimeout, api.NotDelivered, "timed out", nil)
	case "@unfetched":
		return api.Audience{}, api.NewFault(api.CodeNoReply, api.NotDelivered, "no services yet", nil)
	case "@broken":
		return api.Audience{}, api.NewFault(api.CodeInternal, api.NotDelivered, "broken", nil)
	case "@live":
		return api.Audience{Nodes: []string{"a", "b"}}, nil
	}
	down := api.Failure{Error: "it has failed", Outcome: api.NotDelivered, Code: api.CodeNodeFailed}
	if to.Alive {
		return api.Audience{Nodes: []string{"a", "b"}, Ignored: []string{"c"}}, nil
	}
	return api.Audience{Nodes: []string{"a", "b"}, Unreached: map[string]api.Failure{"c": down}}, nil
}

func commandFailure(output string) *api.Fault {
	f := api.NewFault(api.CodeHandlerFailed, api.HandlerFailed, "it failed", nil)
	f.ExitCode, f.Output = 3, []byte(output)
	return f
}

func repliesIn(t *testing.T, body string) (replies []api.ReplyJSON) {
	t.Helper()
	for line := range strings.Lines(body) {
		var reply api.ReplyJSON
		if err := json.Unmarshal([]byte(line), &reply); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		replies = append(replies, reply)
	}
	return replies
}

func outcomesIn(t *testing.T, body string) (outcomes []string) {
	t.Helper()
	for _, reply := range repliesIn(t, body) {
		outcomes = append(outcomes, strings.TrimSpace(reply.Node+" "+reply.Outcome+" "+string(reply.Code)))
	}
	return outcomes
}

// queries checks the responses of a query against openapi.json.
func (w *specChecker) queries() {
	const op = "POST " + pathRequestAll
	a := w.agent
	defer func(reply []byte) { a.reply = reply }(a.reply)
	for _, text := range []string{"text", "\xff"} {
		a.reply = []byte(text)
		for _, err := range []error{nil, commandFailure(text)} {
			a.setErr(err)
			got := w.do("POST", pathRequestAll+"?to=@g&parallel=2&fail_fast=false", "x")
			w.checkResponse(op, got)
			for line := range strings.Lines(got.body) {
				w.valid("Reply", []byte(line))
			}
		}
		w.call("POST /v1/nodes/{node}/request", 424, "", "x")
	}
	a.setErr(nil)
	for group, status := range map[string]int{"@none": 404, "@slow": 504, "@unfetched": 502, "@broken": 500} {
		w.call(op, status, "?to="+group, "x")
	}
}

func (w *specChecker) queryFrames(send, expect func(string)) {
	send(`{"type":"audience","ref":1,"to":"@g","topic":"t","wait":true,"timeout":"1s"}`)
	expect("result")
	send(`{"type":"audience","ref":1,"to":"a,b,c","alive":true}`)
	expect("result")
	for _, c := range []struct{ output, body string }{{"text", `"body":"x"`}, {"\xff", `"body_base64":"/w=="`}} {
		w.agent.setErr(commandFailure(c.output))
		send(`{"type":"request","ref":1,"node":"n"}`)
		expect("fault")

		send(`{"type":"query","ref":1,"to":"@live","topic":"t","headers":{"a":"b"},"timeout":"1s","wait":true,"key":"k","ttl":"1m",` +
			`"idempotent":true,"alive":false,"parallel":1,"fail_fast":true,` + c.body + `}`)
		expect("attached")
		send(`{"type":"answer","ref":1,"seq":1}`)
		expect("reply")
		expect("reply")
		expect("end")
	}
	w.agent.setErr(nil)
}

func TestQueryWritesOneLineForEachNode(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.reply = []byte("pong")
	got := r.do("POST", pathRequestAll+"?to=*&parallel=1&topic=t", "ping", "Idempotency-Key: k")
	want := []string{"c NOT DELIVERED node_failed", "a handled", "b handled"}
	if !slices.Equal(outcomesIn(t, got.body), want) || got.header.Get(headerNodes) != "3" || *repliesIn(t, got.body)[1].Body != "pong" {
		t.Errorf("got %v and %s, want 3 nodes with the outcomes %q", got.header, got.body, want)
	}
	wantAsked := []string{`request {Node:a Topic:t Wait:false} "ping"k`, `request {Node:b Topic:t Wait:false} "ping"k`}
	if asked := r.agent.recordedCalls(); !slices.Equal(asked, wantAsked) {
		t.Errorf("got agent calls %q, want %q", asked, wantAsked)
	}

	r.agent.setErr(commandFailure("so far"))
	got = r.do("POST", pathRequestAll+"?to=@live&parallel=1&fail_fast=true", "")
	first := repliesIn(t, got.body)[0]
	want = []string{"a HANDLER FAILED handler_failed", "b NOT DELIVERED canceled"}
	if !slices.Equal(outcomesIn(t, got.body), want) || first.ExitCode != 3 || *first.Body != "so far" {
		t.Errorf("with fail_fast: got %s, want the outcomes %q and the command's output", got.body, want)
	}
}

func TestQueryTakesNamesAndAlive(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	got := r.do("POST", pathRequestAll+"?to=a,b,c&alive=true&parallel=1", "")
	if want := []string{"a handled", "b handled"}; !slices.Equal(outcomesIn(t, got.body), want) {
		t.Errorf("got %d %s, want %q", got.status, got.body, want)
	}
}

func TestQueryNeedsATarget(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, query := range []string{"", "?topic=t", "?to="} {
		got := r.do("POST", pathRequestAll+query, "x")
		if got.status != 400 || got.fault(t).Outcome != api.NotDelivered || !strings.Contains(got.body, "to=* for all nodes") {
			t.Errorf("%q: got %d %s, want 400, not delivered, and the advice to pass to=*", query, got.status, got.body)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestInvalidQueriesSendNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, query := range []string{"to=role%3Dweb", "parallel=", "parallel=0", "parallel=-1", "parallel=1025", "fail_fast=maybe", "fail_fast=", "owner=k", "timeout=0s", "topic=a&topic=b"} {
		if !strings.HasPrefix(query, "to=") {
			query += "&to=*"
		}
		if got := r.do("POST", pathRequestAll+"?"+query, "x"); got.status != 400 || got.fault(t).Outcome != api.NotDelivered {
			t.Errorf("%s: got %d %s, want 400, not delivered", query, got.status, got.body)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

// aloneAgent has tried its seeds, and none has answered.
type aloneAgent struct{ *fakeAgent }

func (aloneAgent) CheckJoined() error { return errJoining }

func TestQueryOfAnAgentThatHasNotSeenItsCluster(t *testing.T) {
	t.Parallel()
	b := &base{agent: aloneAgent{newFakeAgent()}}
	for group, want := range map[string]error{"@none": errJoining, "@live": nil} {
		if _, err := b.audience(t.Context(), api.SendOptions{Node: group}); err != want {
			t.Errorf("%s: got %v, want %v", group, err, want)
		}
	}
}

func TestQueryKeepsSuggestionsFromScopedTokens(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.setTokens(token, "a-token-with-two-scopes request t", "a-token-with-two-scopes members *")
	r.agent.setErr(api.NewFault(api.CodeNoListener, api.NotDelivered, "no listener", nil).Suggesting("did you mean secret?"))
	for group, status := range map[string]int{"@none": 404, "@live": 200} {
		got := r.do("POST", pathRequestAll+"?topic=t&to="+group, "", "Authorization", "Authorization: Bearer a-token-with-two-scopes")
		if got.status != status || strings.Contains(got.body, "secret") {
			t.Errorf("%s: got %d %s, want %d without a suggestion", group, got.status, got.body, status)
		}
	}
}

func TestRunningQueryHoldsItsSlotsAndStopsWithItsToken(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.queries = 1 })
	r.agent.block = make(chan struct{})
	resp, err := r.client.Do(r.request("POST", pathRequestAll+"?to=*&parallel=1&timeout=1h", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	if !lines.Scan() || repliesIn(t, lines.Text())[0].Node != "c" {
		t.Fatalf("the first line did not arrive before the query finished: %q", lines.Text())
	}
	testwait.For(t, "the first request has started", func() bool { return len(r.agent.recordedCalls()) == 1 })
	if got := r.do("POST", pathRequestAll+"?to=*&parallel=1", ""); got.status != http.StatusTooManyRequests {
		t.Errorf("second query: got %d %s, want 429", got.status, got.body)
	}
	ws := r.dial("/v1/ws")
	defer ws.CloseNow()
	ws.send(`{"type":"hello"}`)
	ws.send(`{"type":"query","ref":"1","to":"*","parallel":1}`)
	if _, _, err := ws.Read(t.Context()); err != nil { // the welcome
		t.Fatal(err)
	}
	if _, got, err := ws.Read(t.Context()); !strings.Contains(string(got), `"window_full":true`) {
		t.Errorf("query on a WebSocket: got %s, %v; want a fault with window_full", got, err)
	}

	r.setTokens("another-token-than-the-first")
	var rest string
	for lines.Scan() {
		rest += lines.Text() + "\n"
	}
	if want := []string{"a UNKNOWN canceled", "b NOT DELIVERED canceled"}; !slices.Equal(outcomesIn(t, rest), want) {
		t.Errorf("after the token was removed: got %s, want %q", rest, want)
	}
	testwait.For(t, "the slot is free", func() bool { return r.g.queries.take(1) })
}

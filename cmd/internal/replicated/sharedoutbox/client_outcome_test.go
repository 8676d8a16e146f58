package sharedoutbox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// attemptResult is what happens to one attempt of a call.
type attemptResult struct {
	name        string
	mayHaveRun  bool
	isTransient bool
	err         error  // the transport's error
	reply       *reply // nil for a malformed one
}

func attemptResults(isPut bool) []attemptResult {
	fault := func(code api.Code, outcome string) *reply {
		if !isPut { // only the fault of a store has an outcome
			return &reply{Fault: api.NewFault(code, "", "it failed", nil)}
		}
		return &reply{Fault: api.NewFault(code, outcome, "it failed ("+outcome+")", nil)}
	}
	return []attemptResult{
		{name: "down", isTransient: true, err: errDown},
		{name: "reply lost", mayHaveRun: true, isTransient: true, err: errReplyLost},
		{name: "redirected", isTransient: true, reply: &reply{Redirect: &redirect{Reason: "no leader"}}},
		{name: "shutting down", mayHaveRun: !isPut, isTransient: true, reply: fault(api.CodeUnavailable, api.NotDelivered)},
		{name: "stepped down", mayHaveRun: true, isTransient: true, reply: fault(api.CodeUnavailable, api.Unknown)},
		{name: "executed", mayHaveRun: true, reply: &reply{}},
		{name: "rejected", reply: fault(api.CodeBusy, api.NotDelivered)},
		{name: "forbidden", reply: &reply{Fault: forbidden("web1", api.KindOutbox, "any topic")}},
		{name: "malformed reply", mayHaveRun: true},
		{name: "handler failed", mayHaveRun: true, err: &unicast.Error{Outcome: unicast.HandlerFailed, Err: errors.New("panic")}},
		{name: "closed", err: &unicast.Error{Outcome: unicast.NotDelivered, Err: unicast.ErrClosed}},
		{name: "too large", err: &unicast.Error{Outcome: unicast.NotDelivered, Err: &codec.LimitError{What: "body"}}},
	}
}

// scriptedAttempts is a Transport that plays a script, after which the host is down. All probes succeed.
type scriptedAttempts struct {
	scriptedServers
	script []attemptResult
	frames []string // the request of each attempt
}

func (s *scriptedAttempts) RequestReserved(_ context.Context, node, _ string, frame []byte) ([]byte, error) {
	if req, _ := parseRequest(frame); req.Op == opPing && node == "a" {
		return encodeFrame(&reply{Generation: 1}, payload{})
	} else if req.Op == opPing {
		return nil, errDown
	}
	s.frames = append(s.frames, string(frame))
	if len(s.frames) > len(s.script) {
		return nil, errDown
	}
	result := s.script[len(s.frames)-1]
	if result.reply == nil {
		return []byte("garbage"), result.err
	}
	return encodeFrame(result.reply, payload{})
}

// clientCall is a method of Client.
type clientCall struct {
	name         string
	verb         string // empty if it changes nothing
	isRepeatable bool
	run          func(context.Context, *Client) error
}

func jobCall(action string) func(context.Context, *Client) error {
	return func(ctx context.Context, c *Client) error {
		return errOf(c.Job(ctx, api.JobCall{ID: "@g/1", Action: action, Wait: action != ""}))
	}
}

var clientCalls = []clientCall{
	{"put", "stored", true, func(ctx context.Context, c *Client) error {
		return errOf(c.Put(ctx, Message{To: "@g"}, nil, wiring.PutOptions{}))
	}},
	{"retry", "retried", false, func(ctx context.Context, c *Client) error { return errOf(c.Retry(ctx, "@g/1")) }},
	{"remove", "canceled", false, func(ctx context.Context, c *Client) error { return errOf(c.Remove(ctx, "@g/1")) }},
	{"retry a job", "retried", false, jobCall(api.JobRetry)},
	{"cancel a job", "canceled", true, jobCall(api.JobCancel)},
	{"read a job", "", true, jobCall("")},
	{"show", "", true, func(ctx context.Context, c *Client) error { return errOf(c.Show(ctx, "@g/1")) }},
}

// expect returns the attempts that a call must make, and its outcome if the last of them fails.
func (call clientCall) expect(script []attemptResult) (attempts []attemptResult, outcome string) {
	if call.name == "put" {
		outcome = api.NotDelivered
	}
	for _, result := range script {
		attempts = append(attempts, result)
		if result.mayHaveRun && call.verb != "" {
			outcome = api.Unknown
		}
		if !result.isTransient || result.mayHaveRun && !call.isRepeatable {
			return attempts, outcome
		}
	}
	return nil, outcome // the call is repeated until its deadline
}

func (call clientCall) statement(outcome string) string {
	switch {
	case call.verb == "":
		return "cannot read the job @g/1"
	case outcome == api.Unknown:
		return "may or may not have been " + call.verb + " (UNKNOWN)"
	case outcome == api.NotDelivered:
		return "was not " + call.verb + " (NOT DELIVERED)"
	}
	return "was not " + call.verb + ":"
}

func TestOutcomeIsTrueForEverySequenceOfAttempts(t *testing.T) {
	property.Check(t, testwait.Size(1000, 20000), func(t *rapid.T) {
		call := rapid.SampledFrom(clientCalls).Draw(t, "call")
		results := attemptResults(call.name == "put")
		script := rapid.SliceOfN(rapid.SampledFrom(results[:5]), 0, 2).Draw(t, "transient failures")
		script = append(script, rapid.SampledFrom(results).Draw(t, "last result"))
		servers := rapid.SampledFrom([][]string{{"a"}, {"a", "b", "c"}}).Draw(t, "servers")
		transport := &scriptedAttempts{script: script}
		var err error
		rapid.SyncTest(t, func(t *rapid.T) {
			c, _ := NewClient(t.Context(), servers, transport, slog.New(slog.DiscardHandler))
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err = call.run(ctx, c)
		})

		attempts, outcome := call.expect(script)
		if got := len(transport.frames); attempts != nil && got != len(attempts) || attempts == nil && got <= len(script) {
			t.Fatalf("got %d attempts, want %d, where 0 means until the deadline", got, len(attempts))
		}
		if different := slices.Compact(transport.frames); len(different) != 1 {
			t.Fatalf("got the requests %q, want the same in every attempt, so that the host can deduplicate them", different)
		}
		var last attemptResult
		if attempts != nil {
			last = attempts[len(attempts)-1]
		}
		if (err == nil) != (last.name == "executed") {
			t.Fatalf("got %v after the attempt %q", err, last.name)
		}
		if err != nil {
			checkFault(t, err.(*api.Fault), call, outcome, last)
		}
	})
}

func checkFault(t *rapid.T, fault *api.Fault, call clientCall, outcome string, last attemptResult) {
	if fault.Outcome != outcome || outcome != api.NotDelivered && strings.Contains(fault.Message, api.NotDelivered) {
		t.Fatalf("got the outcome %q and the message %q, want the outcome %q", fault.Outcome, fault.Message, outcome)
	}
	codes := map[string]api.Code{"rejected": api.CodeBusy, "forbidden": api.CodeRefused, "closed": api.CodeUnreachable, "too large": api.CodeTooLarge}
	want := cmp.Or(codes[last.name], api.CodeUnavailable)
	if fault.Code != want || fault.Denied != (last.name == "forbidden") {
		t.Fatalf("got the code %s and denied %v after the attempt %q, want %s", fault.Code, fault.Denied, last.name, want)
	}
	if got := strings.Contains(fault.Message, " is unavailable"); got != (want == api.CodeUnavailable) {
		t.Fatalf("got %q, want it to report an unavailable outbox only with that code", fault.Message)
	}
	isHostsOwn := last.reply != nil && last.reply.Fault.Outcome == outcome && last.name != "redirected"
	if !isHostsOwn && !strings.Contains(fault.Message, call.statement(outcome)) {
		t.Fatalf("got %q, want %q in it", fault.Message, call.statement(outcome))
	}
	suggestsKey := call.name == "put" && outcome == api.Unknown && last.name != "forbidden"
	if got := strings.Contains(fault.Message, "stored only once"); got != suggestsKey {
		t.Fatalf("got %q, want the advice to resend with a key: %v", fault.Message, suggestsKey)
	}
}

func TestFloorIsTheOldestOpenStore(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		c, _ := NewClient(t.Context(), []string{"a"}, new(scriptedServers), nil)
		var open []wiring.PutRequest // in order
		for number := uint64(1); number <= 15; number++ {
			got := c.session.begin()
			open = append(open, got)
			if want := (wiring.PutRequest{Session: c.session.id, Number: number, Floor: open[0].Number}); got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
			for range rapid.IntRange(0, len(open)).Draw(t, "stores that finish") {
				i := rapid.IntRange(0, len(open)-1).Draw(t, "store")
				c.session.finish(open[i])
				open = slices.Delete(open, i, i+1)
			}
		}
	})
}

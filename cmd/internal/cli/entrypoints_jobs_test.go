package cli_test

import (
	"cmp"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/interop/clients"
)

// A jobCase describes a job and the result that every entry point must report for it.
type jobCase struct {
	name      string
	topic     string // default: ok
	options   api.JobOptions
	once      bool
	cancelled bool // cancel the job right after storing it

	code  api.Code // empty if the job has a result; CodeUsage if it must be rejected
	words string   // expected substring of the result or error
	ran   string
}

func jobCases() []jobCase {
	const past = "2020-01-01T01:00:00+01:00"
	tomorrow := time.Now().Add(24 * time.Hour).UTC().Format(time.RFC3339)
	return []jobCase{
		{name: "job with a result", options: api.JobOptions{KeepResult: true}, words: "by b", ran: "b"},
		{name: "job without a result", options: api.JobOptions{Attempts: 3}, code: api.CodeNoResult, ran: "b"},
		{name: "job with two attempts", topic: "fails", options: api.JobOptions{Attempts: 2}, code: api.CodeJobFailed, words: handlerError, ran: "b b"},
		{name: "job after a short delay", options: api.JobOptions{KeepResult: true, Delay: 20 * time.Millisecond}, words: "by b", ran: "b"},
		{name: "job for the past", options: api.JobOptions{KeepResult: true, At: past}, words: "by b", ran: "b"},
		{name: "job after a long delay", options: api.JobOptions{Delay: time.Hour}, code: api.CodeTimeout, words: "delayed"},
		{name: "job for tomorrow", options: api.JobOptions{At: tomorrow}, code: api.CodeTimeout, words: "delayed"},
		{name: "cancelled job", options: api.JobOptions{Delay: time.Hour}, cancelled: true, code: api.CodeJobCancelled},

		{name: "job with two times", options: api.JobOptions{Delay: time.Hour, At: tomorrow}, code: api.CodeUsage, words: "delay"},
		{name: "job after too long a delay", options: api.JobOptions{Delay: 2 * api.MaxDelay}, code: api.CodeUsage, words: "delay"},
		{name: "job for the far future", options: api.JobOptions{At: "9000-01-01T00:00:00Z"}, code: api.CodeUsage, words: "10 years"},
		{name: "job with too many attempts", options: api.JobOptions{Attempts: api.MaxAttempts + 1}, code: api.CodeUsage, words: "attempts"},
		{name: "job with attempts, once", options: api.JobOptions{Attempts: 2}, once: true, code: api.CodeUsage, words: "once"},
	}
}

type resultFunc func(id string, timeout time.Duration) report

func (c jobCase) check(t *testing.T, m *mesh, e entryPoint) {
	to := api.SendOptions{Node: "@role=web", Topic: cmp.Or(c.topic, "ok"), JobOptions: c.options, Once: c.once}
	d := api.Delivery{Kind: api.KindOutbox, SendOptions: to, Body: []byte(t.Name())}
	got := e.deliver(m.ctx, d, testwait.Limit)
	if isStored := got.exit == 0; isStored == (c.code == api.CodeUsage) {
		t.Fatalf("storing the job: got %+v, want a rejection only for CodeUsage", got)
	}
	if c.cancelled {
		if _, err := m.agents["a"].OutboxRemove(m.ctx, got.body); err != nil {
			t.Fatal(err)
		}
	}
	exit := 0
	if c.code != "" {
		exit = api.ExitCode(c.code)
	}
	matches := func(got report) bool {
		return got.exit == exit && strings.Contains(strings.ToLower(got.body+got.message), strings.ToLower(c.words))
	}
	switch id := got.body; c.code {
	case api.CodeUsage:
	case api.CodeTimeout:
		// On an overloaded machine, a short timeout can expire before the agent answers.
		for timeout := 50 * time.Millisecond; !matches(got) && timeout < testwait.Limit/2; timeout *= 4 {
			got = e.result(id, timeout)
			if got.exit != api.ExitCode(api.CodeTimeout) && got.exit != api.ExitCode(api.CodeUnreachable) {
				break // load does not explain this result
			}
		}
	default:
		got = e.result(id, testwait.Limit)
	}
	if !matches(got) || m.receivers(d.Body) != c.ran {
		t.Errorf("got %+v, received by %q; want exit %d, %q, received by %q", got, m.receivers(d.Body), exit, c.words, c.ran)
	}
}

func (m *mesh) commandResult(id string, timeout time.Duration) report {
	return reportOfCommand(m.ctx, nil, "parley", "outbox", "result", "--socket", m.info.Socket, "--timeout", timeout.String(), id)
}

func clientResult(c *clients.Caller) resultFunc {
	return func(id string, timeout time.Duration) report {
		return reportOfClient(c, clients.MethodCall{Method: "result", Body: []byte(id), Timeout: timeout})
	}
}

func (m *mesh) gatewayResult(id string, timeout time.Duration) report {
	req, err := http.NewRequestWithContext(m.ctx, http.MethodGet, m.info.HTTP.URL+"/v1/jobs/"+id+"/result?timeout="+timeout.String(), nil)
	if err != nil {
		return brokenTest(err)
	}
	req.Header = m.authorization()
	return m.reportOfRequest(req)
}

func (m *mesh) websocketResult(id string, timeout time.Duration) report {
	var answer struct {
		Error *api.Fault
		Job   api.Job
		Body  string
	}
	frame := map[string]any{"type": "job", "ref": 1, "id": id, "wait": true, "result": true, "timeout": timeout.String()}
	if err := m.exchangeFrame(m.ctx, frame, &answer); err != nil {
		return brokenTest(err)
	}
	missing, _ := errors.AsType[*api.Fault](answer.Job.CheckResult())
	got := reportOf(cmp.Or(answer.Error, missing))
	got.body = answer.Body
	return got
}

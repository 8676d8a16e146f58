package server

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func (s *fakeAgent) setJob(job api.Job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.job = job
}

func (s *fakeAgent) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	s.mu.Lock()
	job := s.job
	s.mu.Unlock()
	job.ID = call.ID
	return job, s.record(ctx, "job")
}

// jobs provokes every status that is specific to the job operations.
func (w *specChecker) jobs() {
	const state, cancel, result, retry = "GET " + pathJob, "DELETE " + pathJob, "GET " + pathJobResult, "POST " + pathJobRetry
	for name, status := range map[string]int{"delayed": 504, "waiting": 504, "running": 504, "done": 424, "failed": 424, "cancelled": 410} {
		w.agent.setJob(api.Job{State: name, Why: "why", Topic: "t", At: time.Now(), Ended: time.Now(), Member: "n", MaybeHandled: true})
		w.call(state, 200, "?wait=true", "")
		w.call(result, status, "", "")
	}
	for _, reason := range []string{"failed", "expired", "damaged", "unknown"} {
		w.agent.setJob(api.Job{State: api.StateFailed, Reason: reason})
		w.call(state, 200, "", "")
	}
	w.agent.setJob(api.Job{State: api.StateDone, HasResult: true, Result: []byte("9")})
	for op, codes := range map[string][]api.Code{
		state:  {api.CodeBusy},
		result: nil,
		cancel: {api.CodeTimeout, api.CodeDiskFull},
		retry:  {api.CodeTimeout, api.CodeDiskFull, api.CodeBusy, api.CodeRefused},
	} {
		w.call(op, 200, "", "")
		for _, code := range append(codes, api.CodeNoMessage, api.CodeStorage) {
			w.agent.setErr(api.NewFault(code, "", "why", nil))
			w.call(op, statusOf(code), "", "")
		}
		w.agent.setErr(nil)
	}
}

// jobFrames exercises the frames for jobs and members.
func (w *specChecker) jobFrames(send, expect func(string)) {
	for _, result := range []string{"9", "\xff"} {
		w.agent.setJob(api.Job{State: api.StateDone, HasResult: true, Result: []byte(result)})
		for _, fields := range []string{`"wait":true,"result":true`, `"action":"cancel"`, `"action":"retry"`} {
			send(`{"type":"job","ref":1,"id":"n/1","timeout":"1s",` + fields + `}`)
			expect("result")
		}
	}
	send(`{"type":"outbox","node":"n","at":"2020-01-01T00:00:00Z"}`)
	expect("result")
	send(`{"type":"members","ref":1,"timeout":"1s"}`)
	expect("result")
}

func TestJobIDNeedsNoEscape(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, id := range []string{"n/1", "result/1", "@math/1885979862345671234", "@path=/a/retry/7"} {
		for _, written := range []string{id, url.QueryEscape(id)} {
			for method, suffix := range map[string]string{"GET": "", "DELETE": "", "POST": "/retry"} {
				if got := r.do(method, "/v1/jobs/"+written+suffix, ""); !strings.Contains(got.body, `"id":"`+id+`"`) {
					t.Errorf("%s %s: got %d %s, want job %s", method, written, got.status, got.body, id)
				}
			}
		}
	}
	if got := r.status("DELETE", "/v1/jobs/n/1/result"); got != http.StatusMethodNotAllowed {
		t.Errorf("deleting a result: got %d, want 405", got)
	}
}

func TestEmptyJobOptionIsRejected(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, query := range []string{"attempts=0", "attempts=", "delay=", "at=", "result"} {
		if got := r.status("POST", "/v1/nodes/n/outbox?"+query); got != http.StatusBadRequest {
			t.Errorf("%s: got %d, want 400", query, got)
		}
	}
}

func TestWaitsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.waits = 1 })
	c := r.dial("/v1/ws")
	defer c.CloseNow()
	expect := func(wait, text string) {
		t.Helper()
		c.send(`{"type":"job","ref":1,"id":"n/1","wait":` + wait + `}`)
		if _, got, err := c.Read(t.Context()); !strings.Contains(string(got), text) {
			t.Errorf("got %s, %v; want %s", got, err, text)
		}
	}
	expect("true", `"result"`)
	if !r.g.waits.take(1) {
		t.Fatal("a finished wait did not release its slot")
	}
	expect("true", `"busy"`)
	expect("false", `"result"`)
}

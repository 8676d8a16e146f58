package sharedoutbox

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

type fixedReplica struct{}

func (fixedReplica) Generation() int64                         { return 7 }
func (fixedReplica) Redirect() (leader, reason, remedy string) { return "b", "reason", "remedy" }

// askReplicatedHost returns the reply of a server that is in the given state: "follower", "leader", "deposed" if it has
// been replaced without noticing, or "former leader".
func askReplicatedHost(t *testing.T, f *fixture, state string, req request) *reply {
	t.Helper()
	host := &ReplicatedHost{Transport: f, Policy: f}
	if err := host.Serve(fixedReplica{}); err != nil {
		t.Fatal(err)
	}
	if state != "follower" {
		stop := host.Lead(f, func(context.Context) error {
			if state == "deposed" {
				return errors.New("no majority")
			}
			return nil
		})
		defer stop()
		if state == "former leader" {
			stop()
		}
	}
	frame, _ := encodeFrame(&req, payload{})
	answer, err := f.routes[protocol.TopicSharedOutbox](t.Context(), "web1", frame)
	r, parseErr := parseReply(answer)
	if err != nil || parseErr != nil || r.Generation != 7 {
		t.Fatalf("got %+v, %v and %v, want a reply of generation 7", r, err, parseErr)
	}
	return r
}

func TestOnlyAConfirmedLeaderGivesAReplyThatCanBecomeStale(t *testing.T) {
	for name, c := range map[string]struct {
		req        request
		isDone     bool
		storeErr   error
		mayBeStale bool
	}{
		"ping":        {req: request{Op: opPing}, mayBeStale: true},
		"list":        {req: request{Op: opList}, mayBeStale: true},
		"waiting job": {req: request{Op: opJob}, mayBeStale: true},
		"missing job": {req: request{Op: opRemove}, storeErr: api.NewFault(api.CodeNoMessage, "", "no such job", nil), mayBeStale: true},
		"done job":    {req: request{Op: opJob}, isDone: true},
		"put":         {req: request{Op: opPut}},
		"cancel":      {req: request{Op: opJob, Action: api.JobCancel}},
		"retry":       {req: request{Op: opRetry}},
		"refused":     {req: request{Op: "unknown"}},
	} {
		for _, state := range []string{"follower", "leader", "deposed", "former leader"} {
			withFixture(t, func(_ context.Context, t *testing.T, f *fixture) {
				f.storeErr = c.storeErr
				if c.isDone {
					close(f.finished)
				}
				r := askReplicatedHost(t, f, state, c.req)
				want := state != "leader" && (state != "deposed" || c.mayBeStale)
				if got := r.Redirect != nil; got != want {
					t.Fatalf("%s at a %s: got a redirect %v, want %v", name, state, got, want)
				}
				if want && (r.Redirect.Leader != "b" || len(f.puts)+f.changes > 0) {
					t.Errorf("%s at a %s: got %+v and %d changes, want a redirect to b and no effect", name, state, r, len(f.puts)+f.changes)
				}
			})
		}
	}
}

func TestLeaderKeepsTheOutcomeOfAFailedStore(t *testing.T) {
	for code, want := range map[api.Code]struct {
		code api.Code
		text string
	}{
		api.CodeUnreachable: {api.CodeUnavailable, "its leader stepped down"},
		api.CodeCanceled:    {api.CodeUnavailable, "its leader stepped down"},
		api.CodeDiskFull:    {api.CodeDiskFull, "its servers have too little disk space"},
		api.CodeBusy:        {api.CodeBusy, "original text"},
	} {
		for _, outcome := range []string{api.NotDelivered, api.Unknown} {
			withFixture(t, func(_ context.Context, t *testing.T, f *fixture) {
				f.storeErr = api.NewFault(code, outcome, "original text", nil)
				r := askReplicatedHost(t, f, "deposed", request{Op: opPut})
				if r.Redirect != nil || r.Fault.Code != want.code || r.Fault.Outcome != outcome || !strings.Contains(r.Fault.Message, want.text) {
					t.Errorf("%s: got %#v and the redirect %v, want %v with the outcome %s", code, r.Fault, r.Redirect, want, outcome)
				}
			})
		}
	}
}

package server

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

var errJoining = api.NewFault(api.CodeUnreachable, api.NotDelivered, "still joining", nil)

func (s *fakeAgent) AwaitJoin(ctx context.Context) error {
	if s.joining.Load() {
		<-ctx.Done()
		return errJoining
	}
	return nil
}

func (s *fakeAgent) CheckJoined() error {
	if s.joining.Load() {
		return errJoining
	}
	return nil
}

func TestCallsOfAJoiningAgent(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.joining.Store(true)
	wantNotReady := func(path string) {
		t.Helper()
		got := r.do("POST", path, "x")
		if got.status != 503 || got.fault(t).Outcome != api.NotDelivered || got.header.Get("Retry-After") == "" {
			t.Errorf("%s: got %d %s, want 503 with Retry-After, not delivered", path, got.status, got.body)
		}
	}

	// Before the join, these calls would succeed without reaching any node.
	wantNotReady("/v1/broadcast?timeout=20ms")
	wantNotReady("/v1/topics/news?timeout=20ms")
	wantNotReady("/v1/request-all?to=*&timeout=20ms")
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}

	if got := r.do("POST", "/v1/nodes/itself/send?timeout=20ms", "x"); got.status != 200 {
		t.Errorf("deliverable send: got %d %s, want 200", got.status, got.body)
	}
	for _, code := range []api.Code{api.CodeUnknownNode, api.CodeEmptyGroup} {
		r.agent.setErr(api.NewFault(code, api.NotDelivered, "there is none", nil))
		wantNotReady("/v1/nodes/n/request?timeout=20ms")
	}
}

package admin_test

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
)

// oldOutbox is a fake agent that predates OutboxEntry.Behind.
type oldOutbox struct {
	*apitest.Scripted
	entry api.OutboxEntry
}

func (r oldOutbox) OutboxShow(context.Context, string) (api.OutboxEntry, error) {
	return r.entry, nil
}

func TestBehindIsParsedFromAnOlderAgentsReason(t *testing.T) {
	for _, c := range []struct {
		why      string
		attempts int
		behind   string
	}{
		{why: "behind n2/1: no listener for topic a", behind: "n2/1"},
		{why: "no listener for topic a"},
		{why: "behind n2/1: says the handler", attempts: 1},
	} {
		agent := oldOutbox{new(apitest.Scripted), api.OutboxEntry{ID: "n2/2", Node: "n2", Why: c.why, Attempts: c.attempts}}
		e, err := serve(t, agent).OutboxShow(t.Context(), "n2/2")
		if err != nil || e.Behind != c.behind {
			t.Errorf("%q: got Behind %q, %v; want %q", c.why, e.Behind, err, c.behind)
		}
	}
}

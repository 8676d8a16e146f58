package admin_test

import (
	"context"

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

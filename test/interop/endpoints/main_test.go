//go:build integration

// Package endpoints connects stock mangos sockets to running nodes, by name and at plain endpoints.
package endpoints

import (
	"context"
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	os.Exit(harness.Main(m))
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	t.Cleanup(cancel)
	return ctx
}

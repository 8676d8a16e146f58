//go:build integration

package clients

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	harness.Role("driver", runGoDriver)
	os.Exit(harness.Main(m, func() error { return goleak.Find() }))
}

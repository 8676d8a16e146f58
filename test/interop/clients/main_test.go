//go:build integration

package clients

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	harness.Role("driver", runGoDriver)
	os.Exit(harness.Main(m))
}

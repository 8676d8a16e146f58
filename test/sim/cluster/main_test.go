// Package cluster tests the layers of the library together, in small clusters within one process.
// Some tests use simulated time, the others loopback sockets.
package cluster

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	os.Exit(harness.Main(m))
}

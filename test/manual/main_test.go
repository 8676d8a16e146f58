//go:build integration

// Package manual checks the pages: it runs their commands, follows their links and finds the tests of their claims.
package manual

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

const (
	module = "github.com/parley-mesh/parley"
	root   = "../.." // of the repository
)

func TestMain(m *testing.M) {
	os.Exit(harness.Main(m))
}

//go:build integration

// Package manual tests the documentation. It runs the commands on each page, checks the links, and verifies that every
// documented guarantee has tests.
package manual

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

const (
	module = "github.com/parley-mesh/parley"
	root   = "../.." // the repository root
)

func TestMain(m *testing.M) {
	os.Exit(harness.Main(m))
}

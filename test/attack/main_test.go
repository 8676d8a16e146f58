//go:build integration

// Package attack tests, from outside the process, Parley's guarantees against unauthenticated peers and malicious
// members. README.md maps each attack to its test.
//
// The target is this test binary, re-executed as an sp listener (see targetSpec) or as a node with a certificate (see
// nodeSpec). On request it reports its Stats, goroutines, memory and member list. To measure the effect on other
// clients, a third process continuously sends requests and records their latency.
package attack

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	harness.Role("target", runTarget)
	harness.Role("asker", runAsker)
	harness.Role("node", runNode)
	os.Exit(harness.Main(m))
}

//go:build integration

// Package attack shows from outside the process what is promised about strangers, and about
// members that mean harm: README.md says which attack is where.
//
// The target is this test's own binary, started again: a listener of package sp (see
// targetSpec), or a node with a certificate (see nodeSpec). It tells on request how it fares:
// its Stats, goroutines, memory, and what it believes of others. Where the question is what
// others notice, a third process asks it questions all the while and measures how long the
// answers take.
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

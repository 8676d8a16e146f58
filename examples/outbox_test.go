//go:build integration

package examples

import (
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// The receiver starts late, and both sides are killed repeatedly. Each deposit must be applied exactly once.
func TestExactlyOnce(t *testing.T) {
	ex := newExample(t, "outbox")
	dir := t.TempDir()
	// node0 is the seed, and is never killed.
	node0 := ex.Agent("node0")
	addr := node0.Addr
	sender := func() *harness.Process {
		return ex.Run("send", "node1", "--join", addr, "--dir", filepath.Join(dir, "1"), "--count", "100", "--interval", "5ms")
	}
	receiver := func() *harness.Process {
		return ex.Run("receive", "node2", "--join", addr, "--dir", filepath.Join(dir, "2"))
	}
	node1 := sender()
	node1.Await(`^deposit 10 is on disk$`)
	node2 := receiver()
	node2.Await(`^node2 opens with a balance of 0$`)
	node2.Await(`^deposit-5 from node1 makes 5$`)
	node2.Kill()
	node1.Await(`^deposit 60 is on disk$`)
	node1.Kill()
	node2 = receiver()
	node1 = sender()
	node2.Await(`^deposit-\d+ from node1 makes \d+$|balance of 100$`)
	node2.Kill()
	node2 = receiver()
	node1.Await(`^node2 has all 100$`)
	node1.End(0)
	// An earlier instance may have handled the last deposit. Once this one has joined, it is ready for the signal.
	node2.Until("it has joined", harness.Paced(func() bool {
		return node0.Parley("ping", "node2", "-c", "1", "--timeout", "1s").Wait() == 0
	}))
	node2.Interrupt()
	node2.End(0)
	node2.Await(`^node2 closes with a balance of 100$`)
}

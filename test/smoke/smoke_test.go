//go:build integration

// Package smoke checks the core uses of the parley program with real processes. It uses nothing that is specific to
// one operating system, so that it can run on each platform for which binaries are released.
package smoke

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func expectOutput(t *testing.T, p *harness.Process, want string) {
	t.Helper()
	if got := p.End(0) + p.Err(); !strings.Contains(got, want) {
		t.Errorf("%v printed %q, want %q", p, got, want)
	}
}

func TestAgentsJoinExchangeMessagesAndLeave(t *testing.T) {
	m := harness.NewMachine(t)
	sender := m.Agent("node1")
	receiver := m.Agent("node2", "--join", sender.Addr)
	listener := receiver.Parley("listen", "--topic", "ping", "--exec", "echo pong") // valid in sh and cmd.exe
	listener.Await("listening at node2")

	expectOutput(t, sender.Parley("send", "--wait", "--topic", "ping", "node2", "hello"), "handled by node2")
	expectOutput(t, sender.Parley("request", "--topic", "ping", "node2", "hello"), "pong")
	expectOutput(t, sender.Parley("broadcast", "--reliable", "--topic", "ping", "hello"), "node2  handled")

	receiver.Parley("leave").End(0)
	receiver.End(0)
	sender.Until("node2 to be listed as left", func() bool { return sender.Members()["node2"].Status == "left" })
}

func TestStoredMessageSurvivesACrash(t *testing.T) {
	m := harness.NewMachine(t)
	dataDir := filepath.Join(m.Dir, "node1")
	sender := m.Agent("node1", "--data-dir", dataDir)
	sender.Parley("send", "--outbox", "node2", "stored before the crash").End(0)
	sender.Kill()

	sender = m.Agent("node1", "--data-dir", dataDir)
	m.Agent("node2", "--join", sender.Addr, "--data-dir", filepath.Join(m.Dir, "node2")).Listen().Await("stored before the crash")
}

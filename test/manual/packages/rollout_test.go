//go:build integration

package packages_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// putBlock saves the first code block in the given language from a section of the manual as a file in the user's home
// directory.
func putBlock(t *testing.T, m *machine, heading, language, name string) {
	t.Helper()
	_, block, found := strings.Cut(sectionOf(t, heading), "```"+language+"\n")
	if !found {
		t.Fatalf("no %s block under the heading %q", language, heading)
	}
	block, _, _ = strings.Cut(block, "```")
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(block), 0o600); err != nil {
		t.Fatal(err)
	}
	m.put(dir, name)
}

func TestHandlerRestartsAService(t *testing.T) {
	const heading = "Let a handler restart a service"
	const restart = "sudo parley request --all --to alone --topic restart --parallel 1 --fail-fast --timeout 2m </dev/null"
	const pid = "systemctl show --value -p MainPID nginx"
	m := startNode(t)
	m.must(`printf '[Service]\nExecStart=sleep infinity\n' | sudo tee /etc/systemd/system/nginx.service && sudo systemctl start nginx`)
	before := m.must(pid)

	putBlock(t, m, heading, "toml", "handler.toml")
	m.must("sudo tee -a /etc/parley/agent.toml <handler.toml && sudo systemctl reload parley")
	m.must("! "+restart, "HANDLER FAILED")

	putBlock(t, m, heading, "js", "parley.rules")
	m.must("sudo install -m 644 parley.rules /etc/polkit-1/rules.d/50-parley.rules")
	m.eventually(restart, "alone:")
	if after := m.must(pid); after == before || after == "0\n" {
		t.Errorf("the service has the process ID %q, and had %q; want a new process", after, before)
	}
	m.must("! sudo -u parley systemctl --no-ask-password stop nginx")
}

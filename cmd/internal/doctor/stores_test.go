package doctor

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
)

func storesIn(dir string) option { return on(1, func(c *parley.Config) { c.DataDir = dir }) }

func removedOutbox(s *site) {
	dir := s.TempDir()
	s.up(2, storesIn(dir))
	s.check(os.Remove(filepath.Join(dir, "outbox", "outbox.db")))
}

// zeroedPage restarts node1 with an outbox that has lost one page of messages.
func zeroedPage(s *site) {
	dir := s.TempDir()
	s.up(1, storesIn(dir))
	for i := range 40 {
		_, err := s.nodes[1].Outbox.Put(s.Context(), "archive", "logs", bytes.Repeat([]byte{'A' + byte(i)}, 400), outbox.Options{})
		s.check(err)
	}
	s.kill(1)
	path, page := filepath.Join(dir, "outbox", "outbox.db"), os.Getpagesize()
	file, err := os.ReadFile(path)
	s.check(err)
	for at := 0; at < len(file); at += page {
		if bytes.Contains(file[at:at+page], bytes.Repeat([]byte{'A' + 20}, 400)) {
			clear(file[at : at+page])
		}
	}
	s.check(os.WriteFile(path, file, 0o600))
	s.start(1, storesIn(dir))
}

func TestLossIsReportedUntilTheDamagedFileIsMoved(t *testing.T) {
	simulate(t, func(s *site) {
		zeroedPage(s)
		v := s.examine(1, Query{Gather: true})
		if !strings.Contains(rows(v), "store_damaged The outbox of node1 has lost") {
			s.Fatalf("got\n%s", rows(v))
		}
		s.check(os.Remove(v.Reports["node1"].Stores[0].DamagedFiles[0]))
		if found := rows(s.examine(1, Query{})); strings.Contains(found, "store_damaged") {
			s.Errorf("after following the advice:\n%s", found)
		}
	})
}

func TestFullDiskIsOneFinding(t *testing.T) {
	e := reported([]string{"a"})
	e.byName["a"].Disk = status.Disk{Size: 1 << 30}
	e.byName["a"].Stores = []status.Store{{Name: "outbox", WriteError: "the disk is full"}}
	if found := append(fullDisks(e), failingStores(e)...); len(found) != 1 {
		t.Errorf("got %v, want one finding", found)
	}
}

func TestDamageToAnOpenFileNeedsARestart(t *testing.T) {
	e := reported([]string{"a"})
	e.byName["a"].Stores = []status.Store{{Name: "outbox", WriteError: "file structure is damaged", Remedy: "restart the node"}}
	if found := failingStores(e); len(found) != 1 || found[0].Result != Fail || !strings.Contains(found[0].Do, "restart the node") {
		t.Errorf("got %v, want one failure that advises a restart", found)
	}
}

func TestRemedyBecomesTheCommand(t *testing.T) {
	for remedy, want := range map[string]string{
		`run "mv /d/inbox.db /d/inbox.db.damaged-1" and restart`: "mv /d/inbox.db /d/inbox.db.damaged-1",
		`run "mv /d/$(id) /d/$(id).damaged-1" and restart`:       "parley doctor a",
		`run "mv /d/other /d/inbox.db.damaged-1" and restart`:    "parley doctor a",
	} {
		e := reported([]string{"a"})
		e.byName["a"].Stores = []status.Store{{Name: "inbox", Disabled: "damaged", Remedy: remedy}}
		if got := failingStores(e)[0].Command; got != want {
			t.Errorf("%s: the command is %q, want %q", remedy, got, want)
		}
	}
}

func TestOnlyPlainPathsOfDamagedFilesEnterACommand(t *testing.T) {
	for path, want := range map[string]string{
		"/var/lib/parley/epoch.damaged-1": "/var/lib/parley/epoch.damaged-1",
		"/my data/epoch.damaged-1":        "DAMAGED-FILE",
		"/$(id).damaged-1":                "DAMAGED-FILE",
		"--force.damaged-1":               "DAMAGED-FILE",
		"/etc/hosts":                      "DAMAGED-FILE",
	} {
		if got := pathArgument(path); got != want {
			t.Errorf("%s becomes %s, want %s", path, got, want)
		}
	}
}

//go:build integration

package released

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A current sender works with a released receiver after either or both are restored from a backup: each new message is
// handled, and no ID is reused.
func TestRestoreWithAReleasedReceiver(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	m, program, backup := harness.NewMachine(t), latest.build(t), t.TempDir()
	leave := func(agents ...*harness.Agent) {
		for _, a := range agents {
			a.Parley("leave").End(0)
			a.End(0)
		}
	}
	var ids []string
	// round stores two messages while the receiver is down, then starts the receiver and checks that it handles
	// both.
	round := func(name string) {
		sender := m.Agent("sender", "--data-dir", "data/sender")
		plain := sender.Parley("send", "--outbox", "--topic", "t", "receiver", name+"-plain")
		plain.End(0)
		_, stored, _ := strings.Cut(plain.Err(), "stored as ")
		plainID, _, _ := strings.Cut(stored, ";")
		job := storeJob(sender, "receiver", name+"-job")
		ids = append(ids, plainID, job)

		receiver := releasedAgent(m, program, "receiver", "--data-dir", "data/receiver", "--join", sender.Addr)
		listener := m.Start(program, "listen", "--agent", "receiver", "--topic", "t", "--exec", `echo "$PARLEY_ID" >>ids; tee -a bodies`)
		contains(t, sender.Parley("outbox", "result", job).End(0), name+"-job")
		contains(t, string(readFile(t, m.Dir, "bodies")), name+"-plain")
		listener.Kill()
		leave(receiver, sender)
	}

	round("first")
	check(t, os.CopyFS(backup, os.DirFS(filepath.Join(m.Dir, "data"))))
	round("second")
	for _, restored := range [][]string{{"sender", "receiver"}, {"sender"}, {"receiver"}} {
		for _, node := range restored {
			dir := filepath.Join(m.Dir, "data", node)
			check(t, errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(filepath.Join(backup, node)))))
		}
		round("restored-" + strings.Join(restored, "-"))
	}

	seen := make(map[string]bool)
	for _, id := range append(ids, lines(readFile(t, m.Dir, "ids"))...) {
		if seen[id] {
			t.Errorf("the ID %q is used twice", id)
		}
		seen[id] = true
	}
}

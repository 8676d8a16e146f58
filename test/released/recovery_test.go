//go:build integration

package released

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// recoveryCluster is a cluster whose server runs the current version. Its other nodes may run the release.
type recoveryCluster struct {
	*harness.Machine
	t      *testing.T
	addr   string
	server *harness.Agent
}

func newRecoveryCluster(t *testing.T) *recoveryCluster {
	l := &recoveryCluster{Machine: newMachine(t, "parley"), t: t, addr: freeport.Addr(t)}
	l.Env = append(l.Env, "PARLEY_CA_CA=ca")
	l.setUpServer()
	return l
}

func (l *recoveryCluster) setUpServer() {
	l.Parley("init", "--setup", "--data-dir", "server", "--bind", l.addr, "server").End(0)
	l.startServer()
}

func (l *recoveryCluster) startServer() {
	l.server = l.Agent("server", "--data-dir", "server", "--bind", l.addr)
}

func (l *recoveryCluster) invite(args ...string) string {
	return strings.TrimSpace(l.server.Parley(append([]string{"ca", "invite"}, args...)...).End(0))
}

// backUp copies a directory, and returns the function that restores it.
func (l *recoveryCluster) backUp(name string) (restore func()) {
	dir, backup := filepath.Join(l.Dir, name), l.t.TempDir()
	copyPrivately(l.t, backup, dir)
	return func() {
		check(l.t, os.RemoveAll(dir))
		copyPrivately(l.t, dir, backup)
	}
}

// copyPrivately copies a directory with owner-only permissions, because Parley rejects key files that others can read.
func copyPrivately(t *testing.T, to, from string) {
	check(t, errors.Join(os.CopyFS(to, os.DirFS(from)), filepath.WalkDir(to, func(path string, _ os.DirEntry, err error) error {
		return errors.Join(err, os.Chmod(path, 0o700))
	})))
}

// After the server and the CA lose their recent state, a released leaf holds the only copy of a revocation. The leaf
// must pass it to the server, even though the server no longer knows the leaf.
func TestReleasedLeafUpdatesARecoveredServer(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	for _, recovery := range []string{"restored", "rebuilt"} {
		t.Run(recovery, func(t *testing.T) {
			t.Parallel()
			l := newRecoveryCluster(t)
			restoreServer, restoreCA := l.backUp("server"), l.backUp("ca")
			laptop := releasedAgent(l.Machine, latest.build(t), "laptop", "--data-dir", "laptop", "--leaf", "--join", l.invite("laptop"))
			l.server.Parley("ca", "revoke", "node:stolen").End(0)

			l.server.Kill()
			restoreCA()
			if recovery == "restored" {
				restoreServer()
				l.startServer()
			} else {
				check(t, os.RemoveAll(filepath.Join(l.Dir, "server")))
				l.Parley("ca", "revoke", "--agent", "server", "server").End(2)
				l.setUpServer()
			}
			l.server.WaitStatus("alive", "laptop")
			laptop.Until("it reaches the server", harness.Paced(func() bool {
				_, _, code := laptop.Run("send", "server", "hello")
				return code == 0
			}))
			contains(t, l.server.Parley("ca", "list").End(0), "stolen")
		})
	}
}

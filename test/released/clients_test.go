//go:build integration

package released

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// The Python and JavaScript clients of each release pass their own tests against the current agent. For 0.5 and later,
// the long form runs the complete suites.
func TestReleasedClients(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseSince(t, v03, func(t *testing.T, r release) {
		clients := filepath.Join(r.source(t), "clients")
		python, javascript := []string{"test_messages", "test_faults", "test_programs"}, []string{"messages.test.js", "faults.test.js"}
		switch { // to keep the CI gate short, it tests only the features that each release added
		case r.version >= v05 && testwait.Long():
			python, javascript = []string{"discover"}, nil
		case r.version >= v05:
			python, javascript = []string{"test_queries.Queries"}, []string{"--test-name-pattern=^requestAll$", "queries.test.js"}
		case r.version >= v04:
			python, javascript = []string{"test_jobs", "test_maps"}, []string{"jobs.test.js", "maps.test.js"}
		}
		t.Run("python", func(t *testing.T) {
			m := clientMachine(t, "python3", filepath.Join(clients, "python", "tests"))
			m.Env = append(m.Env, "PYTHONPATH="+filepath.Join(clients, "python", "src"), "PYTHONDONTWRITEBYTECODE=1")
			if python[0] == "discover" && exec.Command("python3", "-c", "import django, gevent, gunicorn").Run() != nil {
				t.Log("omitting test_processes.py, which needs Django, gevent and Gunicorn")
				check(t, os.Remove(filepath.Join(m.Dir, "test_processes.py")))
			}
			runSuite(t, m, "python3", append([]string{"-m", "unittest"}, python...)...)
		})
		t.Run("javascript", func(t *testing.T) {
			m := clientMachine(t, "node", filepath.Join(clients, "js", "test"))
			check(t, os.CopyFS(filepath.Join(m.Dir, "node_modules", "parley-mesh"), os.DirFS(filepath.Join(clients, "js"))))
			check(t, os.WriteFile(filepath.Join(m.Dir, "package.json"), []byte(`{"type": "module"}`), 0o600))
			if javascript == nil {
				javascript = globNames(t, m.Dir, "*.test.js")
			}
			runSuite(t, m, "node", append([]string{"--test"}, javascript...)...)
		})
	})
}

// globNames returns the names of the files in dir that match a pattern.
func globNames(t *testing.T, dir, pattern string) []string {
	names, err := fs.Glob(os.DirFS(dir), pattern)
	if len(names) == 0 {
		t.Fatalf("no file in %s matches %s: %v", dir, pattern, err)
	}
	return names
}

// adaptations patch the released tests where they rely on agent behavior that has changed. The clients themselves do
// not rely on that behavior.
var adaptations = strings.NewReplacer(
	// A proxy imitates an old agent by replacing the protocol version in the agent's greeting.
	`b'"version":5'`, fmt.Sprintf(`b'"version":%d'`, frame.Version),
	`b'"version":6'`, fmt.Sprintf(`b'"version":%d'`, frame.Version),

	// A job is now isolated after its second crash, not its first.
	`self.start(CRASHING, "first").wait(LIMIT)`, `for _ in range(2): self.start(CRASHING, "first").wait(LIMIT)`,

	// Message IDs no longer start at 1. That change keeps a restored outbox from reusing an ID.
	`self.assertEqual((await storing).id, "away/1")`, `self.assertRegex((await storing).id, r"^away/\d+$")`,
	`assert.equal((await storing).id, "away/1")`, `assert.match((await storing).id, /^away\/\d+$/)`,
)

// clientMachine makes the test parallel, and returns a machine with a copy of a client's tests.
func clientMachine(t *testing.T, interpreter, tests string) *harness.Machine {
	if _, err := exec.LookPath(interpreter); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_TEST_PROGRAM="+harness.Build(t))
	check(t, os.CopyFS(m.Dir, os.DirFS(tests)))
	for _, name := range []string{"test_bad_jobs.py", "test_faults.py", "test_maps.py", "faults.test.js"} {
		if text, err := os.ReadFile(filepath.Join(m.Dir, name)); err == nil {
			check(t, os.WriteFile(filepath.Join(m.Dir, name), []byte(adaptations.Replace(string(text))), 0o600))
		}
	}
	return m
}

// runSuite runs a client's test suite. It bypasses the harness, whose process timeout is too short on a busy machine.
func runSuite(t *testing.T, m *harness.Machine, interpreter string, args ...string) {
	cmd := exec.CommandContext(t.Context(), interpreter, args...)
	cmd.Dir, cmd.Env = m.Dir, m.Env
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %v\n%s", cmd, err, out)
	}
}

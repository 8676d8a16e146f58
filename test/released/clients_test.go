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

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// The released Python and JavaScript clients pass their own tests against the current agent. The long form runs the
// complete suites.
func TestReleasedClients(t *testing.T) {
	needHistory(t)
	t.Parallel()
	clients := filepath.Join(latest.source(t), "clients")
	python := []string{"-k", "bodies", "-k", "metadata", "-k", "outbox", "-k", "group_of_subscribers", "test_messages"}
	javascript := []string{"--test-name-pattern=kind of body|metadata|outbox|stores|group of subscribers", "messages.test.js"}
	if testwait.Long() {
		python, javascript = []string{"discover"}, nil
	}
	t.Run("python", func(t *testing.T) {
		m := clientMachine(t, "python3", filepath.Join(clients, "python", "tests"))
		m.Env = append(m.Env, "PYTHONPATH="+filepath.Join(clients, "python", "src"), "PYTHONDONTWRITEBYTECODE=1")
		if python[0] == "discover" && exec.Command("python3", "-c", "import django, gevent, gunicorn").Run() != nil {
			t.Log("omitting test_processes.py, which needs Django, gevent and Gunicorn")
			check(t, os.Remove(filepath.Join(m.Dir, "test_processes.py")))
		}
		disableTests(t, m.Dir, "test_*.py", brokenTests(t, "pytest"), "def %s(", "def broken_%s(")
		runSuite(t, m, "python3", append([]string{"-m", "unittest"}, python...)...)
	})
	t.Run("javascript", func(t *testing.T) {
		m := clientMachine(t, "node", filepath.Join(clients, "js", "test"))
		check(t, os.CopyFS(filepath.Join(m.Dir, "node_modules", "parley-mesh"), os.DirFS(filepath.Join(clients, "js"))))
		check(t, os.WriteFile(filepath.Join(m.Dir, "package.json"), []byte(`{"type": "module"}`), 0o600))
		if javascript == nil {
			javascript = globNames(t, m.Dir, "*.test.js")
		}
		disableTests(t, m.Dir, "*.test.js", brokenTests(t, "jstest"), "t(%q", "t.skip(%q") // both it and test
		runSuite(t, m, "node", append([]string{"--test"}, javascript...)...)
	})
}

// disableTests rewrites the declaration of each named test in the matching files. enabled and disabled are format
// strings for a test's name.
func disableTests(t *testing.T, dir, pattern string, names []string, enabled, disabled string) {
	for _, name := range names {
		found := 0
		for _, file := range globNames(t, dir, pattern) {
			text, declaration := string(readFile(t, dir, file)), fmt.Sprintf(enabled, name)
			found += strings.Count(text, declaration)
			text = strings.ReplaceAll(text, declaration, fmt.Sprintf(disabled, name))
			check(t, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
		}
		if found != 1 {
			t.Fatalf("breaks.txt lists the test %q, which is declared %d times", name, found)
		}
	}
}

// globNames returns the names of the files in dir that match a pattern.
func globNames(t *testing.T, dir, pattern string) []string {
	names, err := fs.Glob(os.DirFS(dir), pattern)
	if len(names) == 0 {
		t.Fatalf("no file in %s matches %s: %v", dir, pattern, err)
	}
	return names
}

// clientMachine makes the test parallel, and returns a machine with a copy of a client's tests.
func clientMachine(t *testing.T, interpreter, tests string) *harness.Machine {
	if _, err := exec.LookPath(interpreter); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_TEST_PROGRAM="+harness.Build(t))
	check(t, os.CopyFS(m.Dir, os.DirFS(tests)))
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

//go:build integration

package manual

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// A page that links to firstCluster assumes that the cluster from the README's quick start is running.
const firstCluster = "README.md#quick-start"

// dedicatedTests maps each page that TestPages cannot run, because it needs more than one machine with Go installed, to
// the test that covers it.
var dedicatedTests = map[string]string{
	"docs/start/tutorial.md":        "test/manual.TestTutorial",
	"docs/start/install.md":         "test/manual/packages.TestDeb",
	"docs/operations/deployment.md": "test/manual/packages.TestDeb",
	"docs/operations/containers.md": "test/manual.TestKubernetesCommands",
	"docs/clients/web.md":           "test/interop/clients.TestWebJobsOutliveADeploy",
}

// runElsewhere matches the commands that TestPages skips because .ci/run or the tests in subdirectories run them.
var runElsewhere = regexp.MustCompile(`^(go (install|get|test|run -C bench)|docker compose|bash \.ci/run|make\b|go run \./cmd/parley demo$)`)

// TestPages runs the commands of each page in a separate directory, and compares their output with the page. Each
// machine that is named in a prompt gets its own directory, and listens on loopback.
func TestPages(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the commands are for a POSIX shell")
	}
	t.Parallel()
	for _, page := range allPages(t) {
		if test := dedicatedTests[page]; test != "" {
			testsExist(t, page, []string{test})
			continue
		}
		text := readPage(t, page)
		steps := slices.DeleteFunc(stepsOf(page, text), func(next step) bool { return runElsewhere.MatchString(next.command) })
		if page == "README.md" { // TestTutorialInREADME runs the steps that name a machine
			steps = slices.DeleteFunc(steps, func(next step) bool { return next.host != "" })
		}
		if !slices.ContainsFunc(steps, func(next step) bool { return next.command != "" }) {
			continue
		}
		if strings.Contains(text, firstCluster) {
			steps = append(firstClusterSteps(t), steps...)
		}
		t.Run(path.Base(path.Dir(page))+"-"+path.Base(page), func(t *testing.T) {
			t.Parallel()
			local, named := newLoopbackShell(t), machines{}
			for _, next := range steps {
				if tool := missingTool(next); tool != "" {
					t.Skipf("%s needs %s, which is not installed; the steps before it have passed", next.where, tool)
				}
				s := named[next.host]
				switch {
				case next.host == "":
					s = local
				case s == nil:
					s = named.add(t, next.host)
					s.Env = append(s.Env, "PARLEY_BIND=127.0.0.1:0")
				}
				next.command = named.withAddresses(next.command)
				s.follow(next)
			}
		})
	}
}

var joinsMachine = regexp.MustCompile(`--join host\d+\b`)

// withAddresses replaces each machine name in a --join flag with the address of that machine's most recent agent.
func (m machines) withAddresses(command string) string {
	return joinsMachine.ReplaceAllStringFunc(command, func(flag string) string {
		if s := m[strings.TrimPrefix(flag, "--join ")]; s != nil {
			return "--join " + s.addr
		}
		return flag
	})
}

// firstClusterSteps returns the README's steps from starting the first agent to the first "parley members".
func firstClusterSteps(t *testing.T) []step {
	t.Helper()
	steps := stepsOf("README.md", readPage(t, "README.md"))
	first := slices.IndexFunc(steps, func(next step) bool { return next.command == "parley agent --name node1" })
	last := slices.IndexFunc(steps, func(next step) bool { return next.command == "parley members" })
	if first < 0 || last < first {
		t.Fatal("the README lacks the commands that start the first cluster")
	}
	return steps[first : last+1]
}

var (
	loopbackPort = regexp.MustCompile(`127\.0\.0\.1:\d+`)
	barePort     = regexp.MustCompile(`[ =]80[08]\d$`)
	firstAgent   = regexp.MustCompile(`--join (127\.0\.0\.1(:7946)?|host1)( |$)`)
)

// newLoopbackShell returns a shell that rewrites the addresses on a page to free loopback ports. Like a clone of the
// repository, its directory contains the README and the docs. PYTHONPATH points to the Python client.
func newLoopbackShell(t *testing.T) *shell {
	s := newShell(t)
	client, err := filepath.Abs(filepath.Join(root, "clients", "python", "src"))
	s.must(err)
	s.Env = append(s.Env, "PARLEY_BIND=127.0.0.1:0", "PYTHONPATH="+client, "PYTHONDONTWRITEBYTECODE=1")
	s.save("README.md", readPage(t, "README.md"))
	s.must(os.CopyFS(filepath.Join(s.Dir, "docs"), os.DirFS(filepath.Join(root, "docs"))))

	ports := make(map[string]string) // keyed by the address on the page
	move := func(addr string) string {
		if ports[addr] == "" {
			ports[addr] = freeport.Addr(t)
		}
		return ports[addr]
	}
	s.localize = func(text string) string {
		text = firstAgent.ReplaceAllString(text, "--join <seed>$3")
		text = loopbackPort.ReplaceAllStringFunc(text, move)
		text = barePort.ReplaceAllStringFunc(text, func(port string) string {
			const host = "127.0.0.1:"
			return port[:1] + strings.TrimPrefix(move(host+port[1:]), host)
		})
		return strings.NewReplacer(
			"<seed>", s.seed,
			"0.0.0.0:7946", "127.0.0.1:0",
			"curl ", "curl --silent --show-error --fail-with-body ",
		).Replace(text)
	}
	return s
}

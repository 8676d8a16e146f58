//go:build integration && unix

package clients

import (
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

var codeBlock = regexp.MustCompile("(?s)```([a-z-]+)\n(.*?)```")

// An example is a program in docs/clients/python-javascript.md, and the output that the page shows for it.
type example struct{ source, output string }

// These constants index the examples of one language in page order. Only JavaScript has webPage. Both languages end
// with the two that mapExamples returns.
const (
	script = iota
	query
	service
	job
	webPage
)

func examples(t *testing.T, l Language) (all []example) {
	t.Helper()
	page, err := os.ReadFile("../../../docs/clients/python-javascript.md")
	if err != nil {
		t.Fatal(err)
	}
	tag, interpreter, want := "python", "python3", 6
	if l == JavaScript {
		tag, interpreter, want = "js", "node", 7
	}
	runsProgram := regexp.MustCompile(`^\$ .*\b` + interpreter + ` `)
	for _, block := range codeBlock.FindAllStringSubmatch(string(page), -1) {
		command, output, _ := strings.Cut(block[2], "\n")
		switch {
		case block[1] == tag:
			all = append(all, example{source: block[2]})
		case runsProgram.MatchString(command):
			all[len(all)-1].output = output
		case l == JavaScript && block[1] == "shell-session": // test/manual runs only console blocks
			t.Errorf("no test runs %q", command)
		}
	}
	if len(all) != want {
		t.Fatalf("the page has %d examples in %s, and the tests run %d", len(all), l, want)
	}
	return all
}

func start(t *testing.T, m *harness.Machine, l Language, source string) *harness.Process {
	t.Helper()
	return startAt(t, m, l, "shop", source)
}

func startAt(t *testing.T, m *harness.Machine, l Language, agent, source string) *harness.Process {
	t.Helper()
	cmd := l.Command(t, source)
	cmd.Env = append(m.Env, "PARLEY_AGENT="+agent)
	return harness.Launch(t, cmd)
}

func TestServiceOfTheManual(t *testing.T) {
	t.Parallel()
	for _, l := range []Language{Python, JavaScript} {
		t.Run(string(l), func(t *testing.T) {
			shown := examples(t, l)[service]
			if lines := strings.Count(shown.source, "\n"); lines > 15 {
				t.Errorf("the service has %d lines, over 15", lines)
			}
			Dir(t)
			t.Parallel()
			m := harness.NewMachine(t)
			shop := m.Agent("shop", "--data-dir", "shop")
			service := start(t, m, l, shown.source)
			service.Await(`orders\.new`)

			billing := m.Agent("billing", "--join", shop.Addr)
			billing.Listen().Await(`outbox from shop invoice .*7\.2`)
			if reply := billing.Parley("request", "--wait", "--topic", "price", "@pricing", "cake").End(0); !strings.Contains(reply, `"item":"cake"`) {
				t.Errorf("got reply %q, want the item cake", reply)
			}
			sender := examples(t, l)[job]
			if got := start(t, m, l, sender.source).End(0); got != sender.output {
				t.Errorf("the job's sender printed %q, and the page shows %q", got, sender.output)
			}
			service.Signal(syscall.SIGTERM)
			if got := service.End(0); got != shown.output {
				t.Errorf("the service printed %q, and the page shows %q", got, shown.output)
			}
			if service.Err() != "" {
				t.Errorf("the service logged %q", service.Err())
			}
		})
	}
}

func TestScriptOfTheManual(t *testing.T) {
	t.Parallel()
	for _, l := range []Language{Python, JavaScript} {
		t.Run(string(l), func(t *testing.T) {
			all := examples(t, l)
			Dir(t)
			t.Parallel()
			m := harness.NewMachine(t)
			node1 := m.Agent("node1")
			m.Agent("node2", "--join", node1.Addr).Parley("listen", "--topic", "shout", "--exec", "tr a-z A-Z").Await("listening at")
			node1.Parley("ping", "--wait", "--count", "1", "node2").End(0)
			for _, shown := range []example{all[script], all[query]} {
				if got := startAt(t, m, l, "node1", shown.source).End(0); got != shown.output {
					t.Errorf("the script printed %q, and the page shows %q", got, shown.output)
				}
			}
		})
	}
}

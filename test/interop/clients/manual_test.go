//go:build unix

package clients

import (
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

var codeBlock = regexp.MustCompile("(?s)```[a-z]+\n(.*?)```")

// examples returns the code of a language's page: the service, and a second example.
func examples(t *testing.T, l Language) (service, second string) {
	t.Helper()
	page, err := os.ReadFile("../../../docs/" + string(l) + ".md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := codeBlock.FindAllStringSubmatch(string(page), -1)
	if len(blocks) != 2 {
		t.Fatalf("the page of %s has %d examples, and the tests run 2", l, len(blocks))
	}
	return blocks[0][1], blocks[1][1]
}

func start(t *testing.T, m *harness.Machine, l Language, source string) *harness.Process {
	t.Helper()
	cmd := l.Command(t, source)
	cmd.Env = append(m.Env, "PARLEY_AGENT=shop")
	return harness.Launch(t, cmd)
}

func TestServiceOfTheManual(t *testing.T) {
	for _, l := range []Language{Python, JavaScript} {
		t.Run(string(l), func(t *testing.T) {
			source, _ := examples(t, l)
			if lines := strings.Count(source, "\n"); lines > 15 {
				t.Errorf("the service has %d lines, over 15", lines)
			}
			Dir(t)
			t.Parallel()
			m := harness.NewMachine(t)
			shop := m.Agent("shop", "--data-dir", "shop")
			service := start(t, m, l, source)
			service.Await(`^shop orders.new \{"item":"tea","eur":7.2\}$`)

			billing := m.Agent("billing", "--join", shop.Addr)
			billing.Listen().Await(`outbox from shop invoice .*7\.2`)
			if reply := billing.Parley("request", "--wait", "--topic", "price", "@pricing", "cake").End(0); !strings.Contains(reply, `"item":"cake"`) {
				t.Errorf("the reply is %q", reply)
			}
			service.Signal(syscall.SIGTERM)
			service.End(0)
			if service.Err() != "" {
				t.Errorf("the service logged %q", service.Err())
			}
		})
	}
}

func TestBlockingScriptOfTheManual(t *testing.T) {
	Dir(t)
	t.Parallel()
	_, source := examples(t, Python)
	m := harness.NewMachine(t)
	m.Agent("shop")
	if got, want := start(t, m, Python, source).End(0), "0\n1\n2\nunknown_node NOT DELIVERED\n"; got != want {
		t.Errorf("the script printed %q, want %q", got, want)
	}
}

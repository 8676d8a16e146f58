//go:build integration && unix

package clients

import (
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func mapExamples(t *testing.T, l Language) (flags, presence example) {
	all := examples(t, l)
	return all[len(all)-2], all[len(all)-1]
}

// A client of the other language watches at another agent, while the page's program and its agent are killed.
func TestMapsOfTheManual(t *testing.T) {
	t.Parallel()
	for l, other := range map[Language]Language{Python: JavaScript, JavaScript: Python} {
		t.Run(string(l), func(t *testing.T) {
			flags, presence := mapExamples(t, l)
			Dir(t)
			t.Parallel()
			m := harness.NewMachine(t)
			m.Env = append(m.Env, "PARLEY_PROFILE=local")
			hall := m.Agent("hall", "--map", "online:owned")
			startLobby := func() *harness.Agent {
				return m.Agent("lobby", "--join", hall.Addr, "--map", "flags", "--map", "online:owned")
			}
			lobby := startLobby()
			if got := start(t, m, l, flags.source).End(0); got != flags.output {
				t.Errorf("the script printed %q, and the page shows %q", got, flags.output)
			}
			ada := start(t, m, l, presence.source)
			ada.Until("the page's output", func() bool { return ada.Out() == presence.output })

			_, watcher := mapExamples(t, other)
			bob := start(t, m, other, strings.NewReplacer("lobby", "hall", "ada", "bob").Replace(watcher.source))
			awaitLatest(bob, "set", "ada")
			awaitLatest(ada, "set", "bob")
			lobby.Kill()
			awaitLatest(bob, "delete", "ada")
			startLobby()
			awaitLatest(bob, "set", "ada")
			ada.Until("its second pass", func() bool { return strings.Count(ada.Out(), "ready") == 2 })
			if strings.Contains(ada.Out(), "delete") {
				t.Errorf("the restart of the agent looked like a deletion:\n%s", ada.Out())
			}
			ada.Kill()
			awaitLatest(bob, "delete", "ada")
		})
	}
}

// awaitLatest waits until the last change that p has printed for key is of that kind.
func awaitLatest(p *harness.Process, kind, key string) {
	change := regexp.MustCompile(`'(\w+)', key\W+` + key)
	p.Until(kind+" of "+key, func() bool {
		all := change.FindAllStringSubmatch(p.Out(), -1)
		return len(all) > 0 && all[len(all)-1][1] == kind
	})
}

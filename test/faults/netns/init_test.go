//go:build integration && linux

package netns

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A newcomer is a new user's machine, without an identity or settings.
type newcomer struct {
	*harness.Machine
	name string
}

func (s *station) newcomer() newcomer {
	m := newMachine(s.net.t)
	m.Env = slices.DeleteFunc(m.Env, func(kv string) bool { return strings.HasPrefix(kv, "PARLEY_PROFILE=") })
	m.Env = append(m.Env, "PARLEY_PRINT=on")
	m.Host = s.Host
	return newcomer{m, s.name}
}

// follow runs a printed command that starts an agent.
func (n newcomer) follow(line string) {
	args := append(strings.Fields(line)[1:], "--ready-file", "ready")
	n.Parley(args...).AwaitReady(filepath.Join(n.Dir, "ready"))
}

// Three machines in three clouds and two laptops form a cluster from the first machine's public address
// and the printed lines. The cluster outlives that machine.
func TestInitAcrossClouds(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 10)
	machine, mapped := w.cloud("s1")
	first := machine.newcomer()
	founder := first.Parley("init", "--ready-file", "ready", "--seed", mapped, "s1", "s2", "s3")
	founder.AwaitReady(filepath.Join(first.Dir, "ready"))
	joinLine := regexp.MustCompile(`parley agent .*--join parley1\S+`)
	lines := joinLine.FindAllString(founder.Out()+founder.Err(), -1)
	if len(lines) != 2 {
		t.Fatalf("init printed %q, want two join commands", lines)
	}

	all := []newcomer{first}
	for i, name := range []string{"s2", "s3"} {
		machine, _ := w.cloud(name)
		n := machine.newcomer()
		n.follow(lines[i])
		all = append(all, n)
	}
	for _, name := range []string{"a", "b"} {
		laptop, _ := w.laptop(name)
		n := laptop.newcomer()
		n.follow("parley agent --join " + first.Parley("ca", "invite", name).End(0))
		all = append(all, n)
	}
	send := func(from, to newcomer) { from.Parley("send", "--wait", to.name, "hello").End(0) }
	everyPair(all, send)

	founder.Kill()
	for _, n := range all[1:] {
		testwait.For(t, n.name+" lists s1 as failed", harness.Paced(func() bool {
			return strings.Contains(n.Parley("members", "--status", "failed").End(0), "s1 ")
		}))
	}
	everyPair(all[1:], send)
}

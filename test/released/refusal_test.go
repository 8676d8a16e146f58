//go:build integration

package released

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// tooOld is version 0.5, the newest one that the current version refuses.
var tooOld = release{commit: "e8a2463"}

const howToUpgrade = "through commit 7218594, or by stopping the whole cluster"

// oldIsRefused is the refusal of the node with the name "old".
const oldIsRefused = "old runs Parley 0.5 or older; upgrade it " + howToUpgrade

// refusalSite is a machine on which agents of several versions try to form a cluster.
type refusalSite struct {
	*harness.Machine
	t         *testing.T
	isSecured bool
}

// newRefusalSite issues its certificates with the old program, so that every version can read them.
func newRefusalSite(t *testing.T, isSecured bool) *refusalSite {
	needHistory(t)
	t.Parallel()
	s := &refusalSite{newMachine(t, "shop"), t, isSecured}
	if isSecured {
		s.Start(tooOld.build(t), "ca", "init").End(0)
		s.Start(tooOld.build(t), "ca", "issue", "old", "seed", "today", "later").End(0)
	}
	return s
}

func securedAndNot(t *testing.T, test func(*testing.T, *refusalSite)) {
	t.Parallel()
	for name, isSecured := range map[string]bool{"secured": true, "unsecured": false} {
		t.Run(name, func(t *testing.T) { test(t, newRefusalSite(t, isSecured)) })
	}
}

func (s *refusalSite) launch(program, name string, flags ...string) *harness.Process {
	args := []string{"agent", "--name", name, "--bind", "127.0.0.1:0", "--ready-file", name + ".ready"}
	if s.isSecured {
		args = append(args, "--identity", name)
	}
	return s.Start(program, append(args, flags...)...)
}

func (s *refusalSite) agent(program, name string, flags ...string) *agent {
	p := s.launch(program, name, flags...)
	return &agent{p, s.Machine, program, name, p.AwaitReady(filepath.Join(s.Dir, name+".ready"))}
}

// wantRefused checks that a process exits with the refusal as its reason.
func wantRefused(t *testing.T, p *harness.Process) {
	t.Helper()
	p.Until("it exits", p.Ended)
	output := lines([]byte(p.Err()))
	contains(t, output[len(output)-1], oldIsRefused)
	if strings.Contains(p.Err(), "not as a Parley node") {
		t.Errorf("the refusal is reported as a protocol error:\n%s", p.Err())
	}
}

// wantOldUnlisted checks that an agent has logged the refusal once, and does not list the old node.
func wantOldUnlisted(t *testing.T, a *agent) {
	t.Helper()
	a.Await(oldIsRefused)
	if members := a.command("members", "--json").End(0); strings.Contains(members, `"name":"old"`) {
		t.Errorf("%s lists the old node:\n%s", a.name, members)
	}
	if strings.Count(a.Err(), oldIsRefused) != 1 {
		t.Errorf("%s logged the refusal more than once:\n%s", a.name, a.Err())
	}
}

func TestTooOldMemberIsRefused(t *testing.T) {
	securedAndNot(t, func(t *testing.T, s *refusalSite) {
		today := s.agent(harness.Build(t), "today")
		wantRefused(t, s.launch(tooOld.build(t), "old", "--join", today.addr))
		wantOldUnlisted(t, today)
	})
}

func TestTooOldLeafIsRefused(t *testing.T) {
	s := newRefusalSite(t, true)
	today := s.agent(harness.Build(t), "today")
	wantRefused(t, s.launch(tooOld.build(t), "old", "--leaf=on", "--join", today.addr))
	wantOldUnlisted(t, today)
}

func TestTooOldSeedIsRefused(t *testing.T) {
	securedAndNot(t, func(t *testing.T, s *refusalSite) {
		old := s.agent(tooOld.build(t), "old")
		wantRefused(t, s.launch(harness.Build(t), "today", "--join", old.addr))
		if s.isSecured {
			wantRefused(t, s.launch(harness.Build(t), "later", "--leaf=on", "--join", old.addr))
		}
	})
}

// A released seed still admits the old node, which must not cut the current nodes off from that seed.
func TestTooOldMemberBehindAReleasedSeedIsNotListed(t *testing.T) {
	securedAndNot(t, func(t *testing.T, s *refusalSite) {
		seed := s.agent(latest.build(t), "seed")
		today := s.agent(harness.Build(t), "today", "--join", seed.addr)
		s.agent(tooOld.build(t), "old", "--join", seed.addr)
		seed.awaitMembers(`"name":"old"`)
		later := s.agent(harness.Build(t), "later", "--join", seed.addr)
		today.awaitMembers(`"name":"later"`)
		for _, a := range []*agent{today, later} {
			a.command("join", seed.addr).End(0)
			seed.command("join", a.addr).End(0)
			a.command("ping", "seed", "-c", "1").End(0)
			wantOldUnlisted(t, a)
		}
		contains(t, today.command("doctor").End(6), "old was refused because of its version")
	})
}

func TestTooOldAgentIsRefusedByTheCommand(t *testing.T) {
	s := newRefusalSite(t, false)
	s.agent(tooOld.build(t), "old")
	p := s.Start(harness.Build(t), "listen", "--agent", "old")
	p.Until("it exits", p.Ended)
	contains(t, p.Err(), "runs Parley 0.5 or older", "start it with the new program", "through commit 7218594")
}

// A released home does not report the versions of its leaves, so the old leaf is listed until that home is upgraded.
func TestMessageForTooOldLeafOfAReleasedHomeWaitsWithAdvice(t *testing.T) {
	s := newRefusalSite(t, true)
	home := s.agent(latest.build(t), "seed")
	s.agent(tooOld.build(t), "old", "--leaf=on", "--join", home.addr)
	today := s.agent(harness.Build(t), "today", "--data-dir", "today.data", "--join", home.addr)
	today.command("send", "--outbox", "old", "hello").End(0)
	today.Until("the outbox explains the wait", harness.Paced(func() bool {
		return strings.Contains(today.command("outbox", "ls", "--json").End(0), "through commit 7218594")
	}))
}

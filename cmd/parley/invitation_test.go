//go:build integration && unix

package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// runs starts a command that runs an agent, and waits until the agent is ready.
func (h *host) runs(label string, args ...string) *node {
	h.t.Helper()
	n := &node{name: label, ready: filepath.Join(h.dir, label+".ready")}
	_ = os.Remove(n.ready)
	n.process = h.start("", append(args, "--bind", "127.0.0.1:0", "--ready-file", n.ready)...)
	n.awaitReady()
	return n
}

// initCluster runs "parley init", and returns the agent and the invitations that it printed.
func (h *host) initCluster(names ...string) (*node, []string) {
	h.t.Helper()
	n := h.runs(names[0], append([]string{"init"}, names...)...)
	if len(names) > 1 {
		n.awaitStdout(names[len(names)-1] + ": parley agent")
	}
	return n, regexp.MustCompile(`parley1\S+`).FindAllString(n.out.String(), -1)
}

func (h *host) invitation(args ...string) string {
	h.t.Helper()
	return strings.TrimSpace(h.must(append([]string{"ca", "invite"}, args...)...))
}

// invitationFile is like invitation, but returns file:PATH, which a reusable invitation needs.
func (h *host) invitationFile(args ...string) string {
	h.t.Helper()
	return h.saveInvitation(h.invitation(args...))
}

func (h *host) saveInvitation(invitation string) string {
	h.t.Helper()
	name := rand.Text() + ".invitation"
	h.create(name, invitation)
	return "file:" + name
}

func (n *node) stop() {
	n.t.Helper()
	n.signal(syscall.SIGTERM)
	n.wantExit(0)
}

// caLists waits until "ca list" has a row for each pattern.
func (h *host) caLists(patterns ...string) {
	h.t.Helper()
	eventually(h.t, fmt.Sprint("ca list has ", patterns), func() bool {
		table := h.must("ca", "list")
		return !slices.ContainsFunc(patterns, func(p string) bool { return !matches("(?m)^"+p, table) })
	})
}

func TestOneCommandOnEachMachine(t *testing.T) {
	h := newHost(t)
	one, lines := h.initCluster("host1", "host2", "host3")
	one.awaitStderr("the seeds are loopback addresses")
	two := h.runs("host2", "agent", "--join", lines[0])
	h.must("send", "-a", "host2", "host1", "hello")
	h.caLists(`host1 +- +30 days +alive, issuer`, `host2 .* alive, issuer`, `host3 .* invited, issuer`)
	h.wantOutput(8, []string{"used by another machine"}, "agent", "--setup", "--data-dir", "elsewhere", "--join", lines[0])
	h.fails(1, []string{"parley ca revoke host2"}, "ca", "invite", "host2")
	h.fails(1, []string{"already has a cluster"}, "init", "--setup", "host9")

	// The same commands restart the nodes, even without the seed, and invalidate no invitation.
	one.stop()
	two.stop()
	h.runs("host2", "agent", "--join", lines[0]).stop()
	two = h.runs("host2", "agent", "--identity", regexp.MustCompile(`identity +(/\S+),`).FindStringSubmatch(two.Err())[1])
	two.awaitStderr("data-dir")
	two.awaitStderr("alone so far")
	h.runs("host1", "init", "host1", "host2", "host3", "--join", two.addr).awaitStderr("host3 has not joined yet")
	h.runs("host3", "agent", "--join", lines[1], "--join", two.addr)
}

func TestWorkersOfOnePatternShareAMachine(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	h.script("invitation", "\ufeff\""+h.invitation("--tag", "role=worker", "--for", "365d", "*")+"\"\r\n") // it matches the host's name
	start := func(label string) *node {
		n := h.runs(label, "agent", "--retry-join", "file:invitation")
		n.awaitStderr("joined")
		n.name = regexp.MustCompile(`parley agent (\S+)`).FindStringSubmatch(n.Err())[1]
		return n
	}
	first, second := start("first"), start("second")
	second.stop()
	if again := start("second"); again.name != second.name || again.name == first.name {
		t.Fatalf("got workers %s and %s, and %s after a restart; want two names that survive restarts", first.name, second.name, again.name)
	}
	h.caLists(`\* +role=worker +365 days +invited`, second.name+` +role=worker .* alive, of \*`)
	h.wantOutput(0, []string{"still works"}, "ca", "revoke", second.name)
	h.wantOutput(0, []string{"at 1 of 1 node", "not revoked"}, "ca", "revoke", "*")
	h.wantOutput(8, []string{"revoked"}, "agent", "--setup", "--data-dir", "late", "--join", "file:invitation")
}

func TestContextOutlivesItsSeed(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.must("context", "add", "prod", "--join", h.invitation("alice"), "--identity", "alice")
	h.must("send", "--context", "prod", "host1", "hello")
	h.must("send", "--join", "exec:exit 1", "--identity", "alice", "host1", "by memory")
	one.awaitStdout("by memory")
}

func TestInvitationIsShownNowhere(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	secret := h.invitation("worker-*")
	conceals := func(text string) {
		t.Helper()
		if strings.Contains(text, secret[30:40]) || strings.Contains(text, secret[42:52]) {
			t.Errorf("the invitation is in: %s", text)
		}
	}
	h.script("wrong.toml", "name = '"+secret+"'")
	h.script("bare.toml", "join = "+secret)
	for _, args := range [][]string{
		{secret}, {"agent", secret}, {"join", secret}, {"ca", "invite", secret}, {"send", "--json", secret, "x"},
		{"agent", "--identity", secret}, {"agent", "--join" + secret}, {"members", "--json", "--join", secret},
		{"agent", "--join", secret[:41], secret[41:]}, {"agent", "--join", secret[:41], "-" + secret[41:]},
		{"agent", "--join", secret[1:]}, {"agent", "--join", strings.TrimPrefix(secret, "parley1+")},
		{"agent", "--join", secret}, {"agent", "--config", "wrong.toml"}, {"agent", "--config", "bare.toml"},
	} {
		r := h.do(args...)
		if r.code == 0 {
			t.Errorf("%v has succeeded", args)
		}
		conceals(r.out + r.err)
	}
	single := h.invitation("laptop")
	h.must("agent", "--check", "--leaf", "--save-power", "--data-dir", "checked", "--join", single[:41]+"\r\n "+single[41:])
	if _, err := os.Stat(filepath.Join(h.dir, "checked")); err == nil {
		t.Error("--check created an identity")
	}
	h.must("context", "add", "prod", "--join", h.saveInvitation(secret))
	conceals(h.must("context", "show", "prod"))

	h.script("agent.toml", "[[handler]]\ntopic = 'env'\nexec = 'env'")
	h.env = append(h.env, "PARLEY_JOIN="+secret)
	worker := h.runs("worker", "agent", "--name", "worker-1", "--config", "agent.toml", "--log-level", "debug")
	conceals(h.must("request", "-a", "worker-1", "--wait", "--topic", "env", "worker-1", "x"))
	conceals(h.must("info", "--json", "-a", "worker-1") + worker.Err())
}

func TestInitKeepsInvitationsOutOfItsLog(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	p := h.bash("parley init host1 host2 --bind 127.0.0.1:0 1>&2")
	p.awaitStderr("parley ca invite --issuer host2")
	if charter.HasInvitation(p.Err()) {
		t.Errorf("the log contains an invitation: %s", p.Err())
	}
}

// The first pod on Kubernetes has the other pods as its seeds, and must enroll them before any seed can respond.
func TestIssuerWithSilentSeedsInvitesAndEnrolls(t *testing.T) {
	h := newHost(t)
	h.runs("host1", "init", "host1", "--retry-join", freeport.Addr(t)).awaitStderr("alone so far")
	invitation := h.invitation("host2")
	h.invitation("lost")
	h.invitation("stolen")
	h.wantOutput(6, []string{"has not joined its cluster"}, "ca", "revoke", "lost")

	h.must("context", "add", "remote", "--join", h.invitation("admin"))
	publisher := h.start("", "publish", "--context", "remote", "--wait", "--timeout", "2m", "news", "hello")
	h.wantOutput(6, []string{"reached only host1"}, "ca", "revoke", "stolen", "--context", "remote")
	h.script("policy.txt", "node:* * *\n")
	h.wantOutput(6, []string{"has not joined its cluster"}, "ca", "policy", "policy.txt")
	h.wantOutput(2, []string{"reached only host1"}, "members", "--context", "remote")

	h.runs("host2", "agent", "--join", invitation).awaitStderr("joined")
	h.must("members", "--context", "remote")
	h.subscribe("--agent", "host2", "news")
	publisher.wantExit(0)
}

func TestInvitedNodeIsNotAdvisedToRunAlone(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	h.enrolled("data", h.invitation("host2"))
	one.stop()
	h.runs("host2", "agent", "--data-dir", "data")
	if r := h.do("members"); r.code != 2 || !strings.Contains(r.err, "start one of them") || strings.Contains(r.err, "run alone") {
		t.Errorf("got %+v, want exit code 2 and only the advice to start a seed", r)
	}
}

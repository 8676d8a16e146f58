//go:build unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// restartScripts are commands that record their progress in files, and that finish only when the test lets them.
type restartScripts struct {
	t   *testing.T
	dir string
}

func (s restartScripts) command(node string) string {
	return fmt.Sprintf("cd %s; touch %[2]s.started; until [ -e %[2]s.release ]; do sleep 0.1; done; touch %[2]s.finished", s.dir, node)
}

func (s restartScripts) has(file string) bool {
	_, err := os.Stat(filepath.Join(s.dir, file))
	return err == nil
}

func (s restartScripts) await(file string) {
	s.t.Helper()
	eventually(s.t, file+" exists", func() bool { return s.has(file) })
}

func (s restartScripts) release(node string) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, node+".release"), nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func awaitStderr(t *testing.T, p *process, want string) {
	t.Helper()
	eventually(t, "standard error has "+want, func() bool { return strings.Contains(p.Err(), want) })
}

func TestRolloutWaitsForACommandThatOutlivesTheTimeout(t *testing.T) {
	testwait.LongOnly(t)
	h, s := newHost(t), restartScripts{t, t.TempDir()}
	h.webFleet(s.command("web1"), s.command("web2"))
	rollout := h.start("", "request", "--all", "--agent", "admin", "--to", "@role=web", "--parallel", "1")
	awaitStderr(t, rollout, "web1 keeps its slot")
	if s.has("web2.started") {
		t.Fatal("web2 started while web1 was running")
	}
	s.release("web2")
	s.release("web1")
	rollout.wantExit(6)
	if !s.has("web1.finished") || !s.has("web2.finished") || !strings.Contains(rollout.Err(), "1 of 2 nodes replied, 1 succeeded too late") {
		t.Errorf("want both commands to finish; got %s%s", rollout.Out(), rollout.Err())
	}
}

func TestRolloutStopsIfACommandsOutcomeIsUnknown(t *testing.T) {
	testwait.Heavy(t)
	h, s := newHost(t), restartScripts{t, t.TempDir()}
	_, web := h.webFleet(s.command("web1"), s.command("web2"))
	defer s.release("web1")
	rollout := h.start("", "request", "--all", "--agent", "admin", "--to", "@role=web", "--parallel", "1")
	s.await("web1.started")
	web[0].kill()
	rollout.wantExit(6)
	if s.has("web2.started") || !strings.Contains(rollout.Out(), "web2: NOT DELIVERED: not sent: the query stopped because it cannot tell whether web1 has finished") {
		t.Errorf("want web2 to be skipped; got %s", rollout.Out())
	}
}

func TestInterruptedRolloutFinishesItsCommandAndResumes(t *testing.T) {
	testwait.Heavy(t)
	h, s := newHost(t), restartScripts{t, t.TempDir()}
	h.webFleet(s.command("web1"), "cat", "cat")
	rollout := h.start("", "request", "--all", "--agent", "admin", "--timeout", "1m", "--parallel", "1", "--fail-fast", "--idempotency-key", "k", "@role=web", "it's late")
	s.await("web1.started")
	rollout.signal(syscall.SIGINT)
	rollout.wantExit(130)
	const resume = `parley request --all --to web2,web3 --agent admin --fail-fast --parallel 1 --timeout 1m0s 'it'\''s late'`
	if got := rollout.Err(); !strings.Contains(got, "may still be running on: web1\n") || !strings.Contains(got, "\n  "+resume+"\n") {
		t.Errorf("got %s, want web1 to be listed, and the command %s", got, resume)
	}
	r := h.requestAll("--to", "web2,web3", "--fail-fast", "--parallel", "1", "it's late")
	if want := "web2: it's late\nweb3: it's late\n"; r.code != 0 || r.out != want {
		t.Errorf("the resumed rollout gave %+v, want %q", r, want)
	}
	s.release("web1")
	s.await("web1.finished")
}

func TestTooMuchOutputDoesNotStopACommand(t *testing.T) {
	h := newHost(t)
	h.webFleet("head -c 3000000 /dev/zero; sleep 0.2", "head -c 3000000 /dev/zero; sleep 0.2; exit 3")
	replies := repliesByNode(t, h.requestAll("--to", "@role=web", "--json").out)
	if r := replies["web1"]; !strings.Contains(r.Error, "(exit status 0), but the output exceeds the limit") {
		t.Errorf("successful command: got %+v, want exit status 0 and an output limit error", r)
	}
	if r := replies["web2"]; r.ExitCode != 3 || !strings.Contains(r.Error, "the output exceeds the limit") {
		t.Errorf("failed command: got %+v, want exit code 3 and an output limit error", r)
	}
}

func TestResumeOmitsACommandThatSucceededWithTooMuchOutput(t *testing.T) {
	h := newHost(t)
	h.webFleet("head -c 3000000 /dev/zero", "true")
	if r := h.requestAll("--to", "@role=web", "--parallel", "1", "--fail-fast"); !strings.Contains(r.err, "parley request --all --to web2 ") {
		t.Errorf("got %+v, want a command for web2 only", r)
	}
}

func TestQueryTargets(t *testing.T) {
	h := newHost(t)
	_, web := h.webFleet("cat", `env | grep -c ^PARLEY_HEADER; true`, "cat")
	if r := h.requestAll("--to", "web3", "--to", "web2,web1", "--parallel", "1", "x"); r.code != 0 || r.out != "web3: x\nweb2: 0\nweb1: x\n" || r.err != "" {
		t.Errorf("named nodes: got %+v, want replies from web3, web2 and web1 in that order", r)
	}
	if r := h.requestAll("--to", "*", "web1"); !strings.Contains(r.out, "web3: web1\n") {
		t.Errorf("all nodes: got %+v, want replies", r)
	}
	for body, want := range map[string]string{"": "web1:\n", "-": "web1: input\n"} {
		p := h.start("input", append([]string{"request", "--all", "--agent", "admin", "--to", "web1"}, strings.Fields(body)...)...)
		if got := p.End(0); got != want {
			t.Errorf("standard input with the body %q: got %q, want %q", body, got, want)
		}
	}

	// None of these may reach a node.
	longest := strings.Repeat("n", 60)
	var many []string
	for i := range 1000 {
		many = append(many, fmt.Sprintf("%s%03d", longest, i))
	}
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{nil, 1, "needs a target"},
		{[]string{"nginx"}, 1, "needs a target"},
		{[]string{"@role=web", "@zone=a"}, 1, "looks like a second target"},
		{[]string{"--to", "web1", "--header", "h=" + strings.Repeat("x", 8170)}, 1, "leave no room"},
		{[]string{"--to", ""}, 1, "it is empty"},
		{[]string{"--to", "web1", "--to", ""}, 1, "it is empty"},
		{[]string{"--to", "web1", "web2"}, 1, "is a node; separate"},
		{[]string{"--to", "role=web"}, 1, "needs a group"},
		{[]string{"--to", "@role=web", "--to", "@zone=a"}, 1, "either one group or node names"},
		{[]string{"--to", "@role=web", "@zone=a"}, 1, "looks like a second target"},
		{[]string{"--to", "web1", "web2", "x"}, 1, "separate the nodes"},
		{[]string{"--to", "web1,wbe2"}, 3, "no node is named wbe2; did you mean web2"},
		{[]string{"--to", strings.Join(many, ",")}, 3, "no node is named"},
	} {
		if r := h.requestAll(c.args...); r.code != c.code || r.out != "" || !strings.Contains(r.err, c.want) {
			t.Errorf("%.40q: got %+v, want exit code %d and %q", c.args, r, c.code, c.want)
		}
	}

	web[0].signal(syscall.SIGTERM)
	h.awaitStatus("admin", "web1", "left")
	for _, target := range []string{"@role=web", "web3,web2,web1"} {
		replies := repliesByNode(t, h.requestAll("--to", target, "--fail-fast", "--json").out)
		if replies["web3"].Code != api.CodeCanceled || replies["web1"].Code != api.CodeNodeLeft {
			t.Errorf("%s with a node that is down: got %+v, want web1 left and web3 canceled", target, replies)
		}
		r := h.requestAll("--to", target, "--fail-fast", "--alive", "x")
		if r.code != 0 || !strings.Contains(r.out, "web3: x\n") || r.err != "not asking 1 node that had failed or left: web1\n" {
			t.Errorf("%s with --alive: got %+v, want success with web1 skipped", target, r)
		}
	}
	if r := h.requestAll("--to", "web1", "--alive"); r.code != 3 {
		t.Errorf("--alive without a live node: got %+v, want exit code 3", r)
	}
}

//go:build integration && unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
)

// mustNotReveal fails if text has a part of the invitation's secret, which is in its characters 30 to 50.
func mustNotReveal(t *testing.T, invitation, what, text string) {
	t.Helper()
	if strings.Contains(text, invitation[32:40]) || strings.Contains(text, invitation[42:50]) {
		t.Errorf("%s reveals the invitation:\n%s", what, text)
	}
}

func TestSeedCommandRevealsNoInvitation(t *testing.T) {
	h := newHost(t)
	h.initCluster("server")
	invitation := h.invitation("worker-*")
	h.create("secret", invitation+"\n")
	// A command's error quotes only the tail of its standard error. Here the tail starts in the middle of the
	// invitation.
	h.create("long", invitation[:50]+"\n"+strings.Repeat(".", shell.TailBytes-30))

	for i, seed := range []string{"exec:cat secret", "exec:cat secret >&2; exit 1", "exec:tr -d '\\n' <long >&2; exit 1"} {
		name := fmt.Sprint("worker-", i)
		worker := h.agentNotReady(name, "--retry-join", seed, "--log-level", "debug")
		worker.awaitStderr("--retry-join file:PATH")
		mustNotReveal(t, invitation, "the log", worker.Err())
		mustNotReveal(t, invitation, "info", h.must("info", "--agent", name, "--json"))

		r := h.do("members", "--join", seed)
		h.check(r, r.code, []string{"printed an invitation"})
		mustNotReveal(t, invitation, "a command", r.out+r.err)
	}
	h.must("agent", "--setup", "--retry-join", "file:secret")
}

func TestReloadRevealsNoInvitation(t *testing.T) {
	h := newHost(t)
	h.initCluster("server")
	invitation := h.invitation("worker-*")
	h.create("agent.toml", "# empty\n")
	h.issued("web")
	web := h.secured("web", "--config", "agent.toml")

	h.create("agent.toml", fmt.Sprintf("%q = 1\n", invitation))
	h.identityFile("web", "policy", invitation+"\n")
	r := h.do("reload", "--agent", "web")
	web.awaitStderr("cannot reload the configuration; keeping")
	mustNotReveal(t, invitation, "reload", r.out+r.err)
	mustNotReveal(t, invitation, "the log", web.Err())
	mustNotReveal(t, invitation, "doctor", h.do("doctor", "--agent", "web", "--json").out)
}

func TestReadableInvitationFileDrawsAWarning(t *testing.T) {
	h := newHost(t)
	h.initCluster("server")
	for name, command := range map[string][]string{"worker": {"agent", "--setup"}, "alice": {"context", "add", "prod"}} {
		path := filepath.Join(h.dir, name+".invitation")
		h.create(name+".invitation", h.invitation(name))
		args := append(command, "--join", "file:"+path)
		if err := os.Chmod(path, 0o644); err != nil {
			t.Fatal(err)
		}
		h.wantOutput(0, []string{"can read the invitation", "chmod o-r " + path}, args...)
		if err := os.Chmod(path, 0o640); err != nil {
			t.Fatal(err)
		}
		if r := h.do(args...); strings.Contains(r.err, "can read") {
			t.Errorf("after chmod: got %+v, want no warning", r)
		}
	}
}

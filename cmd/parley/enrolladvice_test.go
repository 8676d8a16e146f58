//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// These tests make a node's enrollment fail, run the commands that the error suggests, and expect the node to join.

var quotedCACommand = regexp.MustCompile(`\\?"parley (ca [^"\\]+)\\?"`)

// followQuotedAdvice runs the "parley ca" commands that a message quotes, and returns the output of the last one.
func (h *host) followQuotedAdvice(message string, placeholders ...string) (out string) {
	h.t.Helper()
	commands := quotedCACommand.FindAllStringSubmatch(message, -1)
	if len(commands) == 0 {
		h.t.Fatalf("no command is suggested: %s", message)
	}
	unquote := strings.NewReplacer(append(placeholders, "'", "")...)
	for _, command := range commands {
		out = h.must(strings.Fields(unquote.Replace(command[1]))...)
	}
	return strings.TrimSpace(out)
}

// notEnrolled runs a setup that must fail with the given cause, and returns its error output.
func (h *host) notEnrolled(cause, dir, invitation string, args ...string) string {
	h.t.Helper()
	r := h.do(append([]string{"agent", "--setup", "--data-dir", dir, "--join", invitation}, args...)...)
	if r.code == 0 || !strings.Contains(r.err, cause) {
		h.t.Fatalf("want an error with %q: %+v", cause, r)
	}
	return r.err
}

func (h *host) enrolled(dir, invitation string, args ...string) {
	h.t.Helper()
	h.must(append([]string{"agent", "--setup", "--data-dir", dir, "--join", invitation}, args...)...)
}

func TestAdviceForARejectedInvitation(t *testing.T) {
	h := newHost(t)
	h.initCluster("server")

	used := h.invitation("db1")
	h.enrolled("lost", used)
	h.enrolled("db1", h.followQuotedAdvice(h.notEnrolled("used by another machine", "db1", used)))

	replaced := h.invitation("--issuer", "--tag", "role=db", "db2")
	h.invitation("db2")
	h.enrolled("db2", h.followQuotedAdvice(h.notEnrolled("another invitation", "db2", replaced)))
	h.caLists(`db2 +role=db .* issuer`)

	revoked := h.invitation("db3")
	h.must("ca", "revoke", "db3")
	h.enrolled("db3", h.followQuotedAdvice(h.notEnrolled("revoked", "db3", revoked)))

	pattern := h.invitationFile("web-*")
	h.must("ca", "revoke", "node:web-1")
	h.notEnrolled("the name web-1 is revoked", "web", pattern, "--name", "web-1")
	h.enrolled("web", pattern, "--name", "web-2")
	h.invitation("web-3")
	h.notEnrolled("web-3 has a separate invitation, so", "web3", pattern, "--name", "web-3")

	h.must("ca", "issuer", "--dismiss", "db2") // db2 is not running, so it could not confirm a withdrawal
	h.must("ca", "withdraw", "web-*")
	h.enrolled("late", h.saveInvitation(h.followQuotedAdvice(h.notEnrolled("withdrawn", "late", pattern))))
}

func TestAdviceForAnUnpublishedInvitation(t *testing.T) {
	h := newHost(t)
	server, _ := h.initCluster("server")
	invitation := strings.TrimSpace(h.do("ca", "invite", "--agent", "absent", "--seed", server.addr, "laptop").out)
	laptop := h.start("", "agent", "--setup", "--data-dir", "laptop", "--retry-join", invitation)
	laptop.awaitStderr("is not known here")
	h.followQuotedAdvice(laptop.Err())
	laptop.wantExit(0)
}

func TestAdviceWithoutALiveIssuer(t *testing.T) {
	h := newHost(t)
	issuer, _ := h.initCluster("issuer")
	other := h.runs("other", "agent", "--join", h.invitation("other"))
	invitation := h.invitation("--seed", other.addr, "laptop")
	issuer.stop()
	laptop := h.start("", "agent", "--setup", "--data-dir", "laptop", "--retry-join", invitation)
	laptop.awaitStderr("no issuer is alive")
	advice := regexp.MustCompile(`parley ca issuer NAME`).FindString(laptop.Err())
	h.followQuotedAdvice(`"`+advice+`"`, "NAME", "other")
	laptop.wantExit(0)
}

func TestAdviceForALostCharter(t *testing.T) {
	h := newHost(t)
	h.must("init", "--setup", "--data-dir", "server", "--bind", "127.0.0.1:0", "server")
	if err := os.Remove(filepath.Join(h.dir, "server", "identity", charter.FileTrust)); err != nil {
		t.Fatal(err)
	}
	server := h.runs("server", "agent", "--data-dir", "server")
	h.followQuotedAdvice(regexp.MustCompile(`has lost its charter.*`).FindString(server.Err()))
	h.enrolled("laptop", h.invitation("laptop"))
}

func TestAdviceForARevokedAgent(t *testing.T) {
	h := newHost(t)
	h.initCluster("server")
	laptop := h.runs("laptop", "agent", "--data-dir", "laptop", "--join", h.invitation("laptop"))
	h.must("ca", "revoke", "--agent", "server", "laptop")
	laptop.awaitStderr("no member accepts it")
	laptop.stop()
	invitation := h.followQuotedAdvice(regexp.MustCompile(`no member accepts it.*`).FindString(laptop.Err()))
	h.runs("laptop", "agent", "--data-dir", "laptop", "--join", invitation)
	h.must("send", "--agent", "laptop", "server", "hello")
}

// Each node was admitted by another copy of the server and its CA, so neither may show the other its charter.
func TestAdviceForNodesThatDoNotKnowEachOther(t *testing.T) {
	h := newHost(t)
	h.must("init", "--setup", "--data-dir", "server", "--bind", "127.0.0.1:0", "--seed", "127.0.0.1:1", "server")
	h.copy(defaultCADir, "ca-backup")
	for _, name := range []string{"one", "two"} {
		h.copy("server", "server-"+name)
		h.remove(defaultCADir)
		h.copy("ca-backup", defaultCADir)
		server := h.runs("server", "agent", "--data-dir", "server-"+name)
		h.enrolled(name, h.invitation("--seed", server.addr, name))
		server.stop()
	}
	one, two := h.runs("one", "agent", "--data-dir", "one"), h.runs("two", "agent", "--data-dir", "two")

	refusal := h.do("join", "--agent", "one", two.addr)
	h.wantContains(refusal.err, `"parley ca sync --join ADDRESS"`)
	for _, n := range []*node{one, two} {
		// The result is partial, because the node has not reached its cluster.
		h.wantOutput(6, []string{"in effect at 1 of 1"}, "ca", "sync", "--join", n.addr)
	}
	h.must("join", "--agent", "one", two.addr)
	h.must("send", "--agent", "one", "--wait", "two", "hello")
}

func TestAdviceForADiscardedInvitation(t *testing.T) {
	h := newHost(t)
	server, _ := h.initCluster("server")
	h.copy(defaultCADir, "outdated")
	h.enrolled("old", h.invitation("db1"))
	h.wantOutput(2, []string{"parley ca sync"}, "ca", "invite", "--ca", "outdated", noAgent, "--seed", server.addr, "db1")
	h.runSuggested(h.do("ca", "sync", "--ca", "outdated"), "ca revoke")
	h.enrolled("new", h.invitation("db1"))
}

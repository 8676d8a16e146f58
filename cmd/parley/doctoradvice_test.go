//go:build integration && unix

package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/doctor"
)

// These tests cause a finding about trust, run the command that the doctor suggests, and expect the finding to go away.

// diagnosis returns the findings and notes of the doctor at an agent.
func (h *host) diagnosis(agent string) (all []doctor.Finding) {
	h.t.Helper()
	r := h.do("doctor", "--json", "--agent", agent)
	for line := range strings.Lines(r.out) {
		var f doctor.Finding
		if err := json.Unmarshal([]byte(line), &f); err != nil || f.Code == "" {
			h.t.Fatalf("doctor at %s: got %+v, want JSON findings", agent, r)
		}
		if f.Result != doctor.Pass && f.Result != doctor.Skip {
			all = append(all, f)
		}
	}
	return all
}

// awaitDiagnosis repeats the doctor at an agent until accept returns true.
func (h *host) awaitDiagnosis(agent, what string, accept func([]doctor.Finding) bool) {
	h.t.Helper()
	var last []doctor.Finding
	isAccepted := false
	defer func() {
		if !isAccepted {
			h.t.Logf("the last diagnosis: %+v", last)
		}
	}()
	eventually(h.t, what, func() bool {
		last = h.diagnosis(agent)
		isAccepted = accept(last)
		return isAccepted
	})
}

// awaitFinding waits for a finding with the given code and with text in its title.
func (h *host) awaitFinding(agent, code, text string) (found doctor.Finding) {
	h.t.Helper()
	h.awaitDiagnosis(agent, "the finding "+code+": "+text, func(all []doctor.Finding) bool {
		for _, f := range all {
			if f.Code == code && strings.Contains(f.Title, text) {
				found = f
				return true
			}
		}
		return false
	})
	return found
}

// awaitResolved waits until the doctor reports no fault at all, and no note with the title of f.
func (h *host) awaitResolved(agent string, f doctor.Finding) {
	h.t.Helper()
	h.awaitDiagnosis(agent, "the end of "+f.Title, func(all []doctor.Finding) bool {
		for _, other := range all {
			if other.Result != doctor.Note || other.Title == f.Title {
				return false
			}
		}
		return true
	})
}

// argsOf returns the arguments of a command line, with its placeholders filled from pairs of old and new text.
// It removes single quotes, which must not enclose a space.
func argsOf(line string, placeholders ...string) []string {
	line = strings.ReplaceAll(line, "'", "")
	return strings.Fields(strings.NewReplacer(placeholders...).Replace(line))[1:]
}

// runAdvice runs the command of a finding, and returns its output.
func (h *host) runAdvice(f doctor.Finding, placeholders ...string) (out string) {
	h.t.Helper()
	for line := range strings.SplitSeq(f.Command, " && ") {
		out = h.must(argsOf(line, placeholders...)...)
	}
	return strings.TrimSpace(out)
}

// invited runs an agent that joins with an invitation. Its data directory is named after the node.
func (h *host) invited(name, invitation string, args ...string) *node {
	h.t.Helper()
	return h.runs(name, append([]string{"agent", "--data-dir", name, "--join", invitation}, args...)...)
}

func TestAdviceForIssuers(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("node1")
	h.invited("laptop", h.invitation("laptop"), "--leaf")
	h.invited("worker-1", h.invitationFile("worker-*"), "--name", "worker-1")
	if all := h.diagnosis("node1"); strings.Contains(fmt.Sprint(all), "only issuer") {
		t.Errorf("with one server: got %+v, want no note about the only issuer", all)
	}
	h.invited("node2", h.invitation("node2"))
	h.invited("node3", h.invitation("node3"))
	sole := h.awaitFinding("node1", "issuer", "node1 is the only issuer")
	h.must("doctor", "--agent", "node1") // a note does not fail the command
	h.runAdvice(sole)
	h.awaitResolved("node1", sole)

	h.must("leave", "--agent", "node2")
	one.stop()
	none := h.awaitFinding("node3", "issuer", "No issuer is alive")
	h.runAdvice(none, "NAME", "node3")
	h.awaitDiagnosis("node3", "an issuer is alive", func(all []doctor.Finding) bool { return !strings.Contains(fmt.Sprint(all), none.Title) })
	h.invited("node4", h.invitation("node4"))
}

func TestAdviceForARevokedNode(t *testing.T) {
	h := newHost(t)
	h.initCluster("node1")
	two := h.invited("node2", h.invitation("node2"))
	h.must("ca", "revoke", "node2", "--agent", "node1")
	f := h.awaitFinding("node1", "certificate_refused", "node2")
	two.stop()
	h.invited("node2", h.runAdvice(f))
	h.awaitResolved("node1", f)
	h.must("send", "--agent", "node2", "--wait", "node1", "hello")
}

func TestAdviceForAnInvitationThatWasUsedTwice(t *testing.T) {
	h := newHost(t)
	one, invitations := h.initCluster("node1", "node2")
	two := h.invited("node2", invitations[0])
	invitation := h.invitation("web")

	// Each issuer admits one machine while the other issuer is down.
	two.stop()
	h.must("agent", "--setup", "--data-dir", "web", "--join", invitation)
	one.stop()
	two = h.invited("node2", invitations[0])
	h.must("agent", "--setup", "--data-dir", "thief", "--join", invitation, "--join", two.addr)
	h.runs("node1", "init", "node1", "--join", two.addr)

	f := h.awaitFinding("node1", "charter", "used twice")
	h.remove("web")
	h.invited("web", h.runAdvice(f))
	h.awaitResolved("node1", f)
}

func TestAdviceForGoneNodes(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_PROFILE=local")
	_, invitations := h.initCluster("node1", "node2", "node3", "node4")
	h.invited("node2", invitations[0])
	three, four := h.invited("node3", invitations[1]), h.invited("node4", invitations[2])
	h.awaitStatus("node2", "node4", "alive")
	three.kill()
	four.kill()
	for _, agent := range []string{"node1", "node2"} {
		h.awaitStatus(agent, "node3", "failed")
		h.awaitStatus(agent, "node4", "failed")
	}
	f := h.awaitFinding("node1", "node_failed", "node3 and node4")
	if !strings.Contains(f.Do, "on each node") {
		t.Errorf("the advice does not cover node2: %s", f.Do)
	}
	f.Command = forgetAdvice(t, f.Do, f.Command)
	for _, agent := range []string{"node1", "node2"} {
		h.runAdvice(f, "--forget", "--forget --agent "+agent)
	}
	h.awaitResolved("node1", f)
	h.awaitResolved("node2", f)
}

// forgetAdvice returns the command that forgets a failed node, which belongs in the text and must not be highlighted.
func forgetAdvice(t *testing.T, do, highlighted string) string {
	t.Helper()
	_, rest, ok := strings.Cut(do, "parley members --forget")
	if !ok || strings.Contains(highlighted, "--forget") {
		t.Fatalf("got advice %q and command %q, want --forget only in the advice", do, highlighted)
	}
	flags, _, _ := strings.Cut(rest, ". ")
	return "parley members --forget" + flags
}

func TestAdviceForGoneNodesOfAPattern(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_PROFILE=local")
	h.initCluster("node1")
	invitation := h.invitationFile("worker-*")
	gone := []*node{
		h.invited("worker-1", invitation, "--name", "worker-1", "--leaf"),
		h.invited("worker-2", invitation, "--name", "worker-2", "--leaf"),
		h.invited("worker-db", h.invitation("worker-db")), // it matches the pattern, but has its own invitation
	}
	for _, n := range gone {
		h.awaitStatus("node1", n.name, "alive")
		n.kill()
	}
	h.awaitStatus("node1", "worker-db", "failed")
	away := h.awaitFinding("node1", "leaf_away", "worker-1 and worker-2")
	if strings.Contains(away.Do, "ca revoke") {
		t.Errorf("the advice would bar the next machine with that host name: %s", away.Do)
	}
	h.runAdvice(away)
	if status := h.status("node1", "worker-db"); status != "failed" {
		t.Fatalf("after %s: got status %q for worker-db, want failed", away.Command, status)
	}
	server := h.awaitFinding("node1", "node_failed", "worker-db")
	h.wantContains(server.Do, "ca revoke")
	server.Command = forgetAdvice(t, server.Do, server.Command)
	h.runAdvice(server)
	h.awaitResolved("node1", away)
	h.invited("recycled", invitation, "--name", "worker-1")
}

func TestAdviceForPolicies(t *testing.T) {
	h := newHost(t)
	_, invitations := h.initCluster("node1", "node2")
	two := h.invited("node2", invitations[0])

	h.identityFile("node2/identity", "policy", "node:* * *\n")
	h.must("reload", "--agent", "node2")
	drift := h.awaitFinding("node1", "policy_drift", "different policies")
	h.script("policy.txt", "node:node1 * *\n"+openClaims)
	h.runAdvice(drift, "FILE", "policy.txt")
	h.awaitResolved("node1", drift)

	leftover := h.awaitFinding("node1", "policy_drift", "file in addition to the published policy")
	h.remove("node2/identity/policy")
	two.stop()
	h.invited("node2", invitations[0])
	h.runAdvice(leftover, "NODE", "node2 --agent node1")
	h.awaitResolved("node1", leftover)

	h.wantOutput(8, []string{"policy"}, "send", "--agent", "node2", "node1", "hello")
	rejects := h.awaitFinding("node1", "policy", "denies")
	_, rule, _ := strings.Cut(rejects.Do, "add the line ")
	rule, _, _ = strings.Cut(rule, " to the ")
	h.script("policy.txt", "node:node1 * *\n"+openClaims+rule+"\n")
	h.runAdvice(rejects, "FILE", "policy.txt")
	h.awaitResolved("node1", rejects)
	h.must("send", "--agent", "node2", "node1", "hello")
}

func TestAdviceForAMisspeltPolicy(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.identityFile("node1", "policy", "node:* * *\nnode:worker-* enter payments,billing\n")
	h.secured("node1")
	f := h.awaitFinding("node1", "protection", "does not work as written")
	h.wantOutput(0, []string{"line 2"}, argsOf(f.Command, "DIRECTORY", "node1")...)
	h.identityFile("node1", "policy", "node:* * *\nnode:worker-* enter payments\n")
	h.must("reload")
	h.awaitResolved("node1", f)
}

func TestAdviceForANodeWithoutTheGossipKey(t *testing.T) {
	h := newHost(t)
	h.must("keygen", "--out", "key")
	keyed := h.agent("node1", "--key-file", "key")
	keyless := h.start("", "agent", "--name", "node2", "--bind", "127.0.0.1:0", "--retry-join", keyed.addr)
	f := h.awaitFinding("node1", "gossip_key", "has no gossip key")
	keyless.kill()
	keyless.wait()
	h.runs("node2", append(argsOf(f.Command, "KEY-FILE", "key"), "--name", "node2", "--join", keyed.addr)...)
	h.awaitResolved("node1", f)
}

func TestAdviceForDifferingRevocationLists(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2", "thief")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	h.must("ca", "revoke", "thief")
	h.copy("ca/revoked", "node1")
	h.must("reload", "--agent", "node1")
	f := h.awaitFinding("node1", "revocation", "node2")
	h.runAdvice(f, "NODE", "node1")
	h.awaitResolved("node1", f)
}

func TestAdviceForALostTrustFile(t *testing.T) {
	for name, damage := range map[string]func(*host){
		"deleted": func(h *host) { h.remove("node1/trust") },
		"damaged": func(h *host) { h.identityFile("node1", "trust", "{") },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			h.runs("node1", "init", "node1", "--identity", "node1").stop()
			damage(h)
			h.secured("node1")
			f := h.awaitFinding("node1", "charter", "node1 has lost the charter")
			for _, other := range h.diagnosis("node1") {
				if other.Command != f.Command {
					t.Errorf("a symptom has other advice: %+v", other)
				}
			}
			h.runAdvice(f)
			h.awaitResolved("node1", f)
			h.invited("node2", h.invitation("node2"))
		})
	}
}

func TestAdviceForADamagedCopyOfTheCharter(t *testing.T) {
	h := newHost(t)
	h.runs("node1", "init", "node1", "--identity", "node1")
	h.identityFile("node1", "charter.signed", "{")
	h.must("reload")
	f := h.awaitFinding("node1", "protection", "damaged copy of the charter")
	h.remove("node1/charter.signed")
	h.runAdvice(f)
	h.awaitResolved("node1", f)
}

func TestAdviceForAnInvitationThatIsNotKnown(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("node1")
	r := h.do("ca", "invite", noAgent, "--seed", one.addr, "node2") // only the CA knows this invitation
	waiting := h.agentNotReady("node2", "--retry-join", strings.TrimSpace(r.out))
	f := h.awaitFinding("node1", "certificate_refused", "node2")
	if f.Command != "parley ca sync" {
		t.Fatalf("got %+v, want the command parley ca sync", f)
	}
	h.runAdvice(f)
	waiting.awaitReady()
	h.awaitResolved("node1", f)
}

func TestAdviceForCopiesOfTheCAThatHaveDiverged(t *testing.T) {
	h := newHost(t)
	one := h.runs("node1", "init", "node1", "--identity", "node1")
	h.copy(defaultCADir, "copy")
	h.invitation("alice")
	h.wantOutput(2, []string{"ca sync"}, "ca", "invite", "--ca", "copy", noAgent, "--seed", one.addr, "bob")
	h.copy("copy/charter.signed", "node1")
	h.must("reload")
	f := h.awaitFinding("node1", "charter", "Two copies")
	h.runAdvice(f)
	h.awaitResolved("node1", f)
}

func TestAdviceForAPolicyThatAllowsTooMuch(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	h.identityFile("node1", "policy", "node:* send * !deploy\n")
	h.secured("node1")
	f := h.awaitFinding("node1", "policy_excess", "allows too much")
	h.wantOutput(0, []string{"line 1"}, argsOf(f.Command, "DIRECTORY", "node1")...)
	h.identityFile("node1", "policy", "node:* send orders.*\n")
	h.must("reload")
	h.awaitResolved("node1", f)
}

func TestAdviceForARevokedCertificate(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	one := h.secured("node1")
	two := h.secured("node2", "--join", one.addr)
	h.must("ca", "revoke", "node2", "--agent", "node1")
	f := h.awaitFinding("node1", "certificate_refused", "node2")
	two.stop()
	h.remove("node2")

	// The command refuses, and explains how to readmit the name without the old certificate.
	h.wantOutput(1, []string{"delete", "node:node2"}, argsOf(f.Command)...)
	h.bash("sed -i.old /^node:node2/d ca/revoked").wantExit(0)
	h.do("ca", "revoke", "--agent", "node1") // the stopped node does not confirm
	h.runAdvice(f)
	h.secured("node2", "--join", one.addr)
	h.awaitResolved("node1", f)
}

func TestAdviceForAClusterWithOnlyAGossipKey(t *testing.T) {
	h := newHost(t)
	h.must("keygen", "--out", "key")
	keyed := h.agent("node1", "--key-file", "key", "--insecure", "--bind", "0.0.0.0:0", "--advertise", "127.0.0.1")
	f := h.awaitFinding("node1", "protection", "without the gossip key")
	keyed.stop()
	h.runAdvice(f)
	h.secured("node1")
	h.awaitResolved("node1", f)
}

func TestAdviceForAMissingGossipKeyOfTheCharter(t *testing.T) {
	h := newHost(t)
	h.runs("node1", "init", "node1", "--identity", "node1")
	editor := h.editor()
	editor.ReplaceGossipKey()
	if _, err := editor.Sign(); err != nil {
		t.Fatal(err)
	}
	h.identityFile("node1", "charter.signed", string(editor.State().MissingFrom(nil).Public().Encode()))
	h.must("reload")
	f := h.awaitFinding("node1", "charter", "does not have the charter's gossip key")
	h.runAdvice(f)
	h.awaitResolved("node1", f)
}

func TestAdviceForARevokedSeed(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2", "stolen")
	h.identityFile("node2", "revoked", "node:stolen\n")
	h.identityFile("node1", "revoked", "node:stolen\n")
	one, stolen := h.secured("node1"), h.secured("stolen")
	two := h.agentNotReady("node2", "--identity", "node2", "--retry-join", stolen.addr)
	two.awaitStderr("still trying")
	f := h.awaitFinding("node2", "certificate_refused", "is revoked")
	h.runAdvice(f, "HOST:PORT", one.addr+" --agent node2")
	two.awaitReady()
	two.stop()
	h.secured("node2", "--retry-join", one.addr)
	h.awaitResolved("node2", f)
}

//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

const (
	joinedRules   = "node:* send orders.*tag:role=admin * *\n"
	separateRules = "node:* send orders.*\ntag:role=admin * *\n"
	openClaims    = "node:* enter *\nnode:* offer *\n"
	excessFinding = "allows too much"
)

func TestPolicyThatAllowsTooMuchIsRefused(t *testing.T) {
	h := newHost(t)
	h.initCluster("node1")
	h.create("policy.txt", joinedRules+"node:* push * !deploy\n")
	h.fails(1, []string{"nothing was changed", "line 1", `new line before "tag:role=admin"`, "line 2", "!deploy"}, "ca", "policy", "policy.txt")
	h.wantOutput(0, []string{"no policy is published"}, "ca", "policy")

	h.create("policy.txt", separateRules+"node:* write online:owned\n"+openClaims)
	h.wantOutput(0, []string{"warning", "line 3", "in effect at 1 of 1"}, "ca", "policy", "policy.txt")
}

// The policy starts as a node's file, and is then published by the adoption of the cluster.
func TestPolicyInForceThatAllowsTooMuch(t *testing.T) {
	h := newHost(t)
	h.must("ca", "issue", "--init", "earlier")
	h.create("ca/policy", joinedRules)
	h.must("ca", "issue", "node1")
	doctor := func() string { return h.do("doctor", "--agent", "node1", "--timeout", "1m").out }
	awaitNoFinding := func() {
		t.Helper()
		eventually(t, "the finding is gone", func() bool {
			out := doctor()
			return strings.Contains(out, "No policy rule is overly broad") && !strings.Contains(out, excessFinding)
		})
	}

	one := h.secured("node1")
	one.awaitStderr("line 1 of the policy allows more than it appears to")
	h.wantOutput(6, []string{excessFinding, "parley agent --check --identity"}, "doctor", "--agent", "node1", "--timeout", "1m")
	h.wantOutput(0, []string{"start a new line"}, "agent", "--check", "--identity", "node1")
	h.identityFile("node1", "policy", separateRules)
	h.must("reload", "--agent", "node1")
	awaitNoFinding()

	h.identityFile("node1", "policy", joinedRules)
	h.must("reload", "--agent", "node1")
	h.wantOutput(0, []string{"published ca/policy", "warning", "start a new line"}, "ca", "adopt", "--issuer", "node1")
	one.awaitStderr("line 1 of the published policy allows more than it appears to")
	if out := doctor(); strings.Count(out, excessFinding) != 1 || !strings.Contains(out, "parley ca policy policy.txt") {
		t.Fatalf("doctor printed %s, want one finding with advice to publish a policy", out)
	}
	h.create("policy.txt", h.must("ca", "policy"))
	h.fails(1, []string{"start a new line"}, "ca", "policy", "policy.txt")
	h.create("policy.txt", separateRules+openClaims)
	h.must("ca", "policy", "policy.txt")
	awaitNoFinding()
}

func TestNewPolicyNeedsEnterAndOfferRules(t *testing.T) {
	h := newHost(t)
	lines := []string{`"node:* enter *"`, `"node:* offer *"`}
	h.must("ca", "init")
	h.create("ca/policy", separateRules)
	h.fails(1, lines, "ca", "issue", "node1")
	h.fails(1, lines, "init", "node1", "--setup", "--ca", "ca", "--data-dir", "first", "--bind", "127.0.0.1:0")
	h.create("ca/policy", separateRules+openClaims)
	h.must("ca", "issue", "earlier")

	// A policy that is already in use is copied, loaded, adopted and republished as it is.
	h.create("ca/policy", separateRules)
	h.must("ca", "issue", "node1")
	one := h.secured("node1")
	h.wantOutput(0, []string{"published ca/policy"}, "ca", "adopt", "--issuer", "node1")
	one.stop()
	h.secured("node1")
	h.must("ca", "policy", "ca/policy")

	h.create("policy.txt", separateRules+"node:* push metrics\n")
	h.fails(1, append(lines, "nothing was changed"), "ca", "policy", "policy.txt")
	h.create("policy.txt", separateRules+"node:* push metrics\n"+openClaims)
	h.wantOutput(0, []string{"in effect at 1 of 1"}, "ca", "policy", "policy.txt")
}

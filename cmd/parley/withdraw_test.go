//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

// enrollArgs returns the arguments that enroll a node with an invitation.
func enrollArgs(name, invitation string) []string {
	return []string{"agent", "--setup", "--name", name, "--data-dir", name, "--join", strings.TrimSpace(invitation)}
}

func TestPatternInvitationIsRotated(t *testing.T) {
	h := newHost(t)
	one, _ := h.initCluster("host1")
	old := h.invitationFile("--tag", "role=worker", "worker-*")
	h.must(enrollArgs("worker-1", old)...)
	h.must(enrollArgs("worker-7", old)...)
	h.must("ca", "revoke", "node:worker-7")

	rotation := h.do("ca", "invite", "worker-*")
	current := h.saveInvitation(rotation.out)
	h.wantContains(rotation.err, "keeps the settings of its earlier invitation: --tag role=worker", "no policy is published")
	h.runSuggested(rotation, "ca withdraw")
	revocation := h.runSuggested(rotation, "ca revoke")
	h.wantOutput(8, []string{"withdrawn"}, enrollArgs("worker-2", old)...)
	h.must(enrollArgs("worker-2", current)...)
	h.remove("worker-7")
	h.wantOutput(8, []string{"revoked"}, enrollArgs("worker-7", current)...)

	h.runSuggested(revocation, "ca withdraw")
	h.wantOutput(8, []string{"withdrawn"}, enrollArgs("worker-3", current)...)
	h.must("send", "--join", one.addr, "--identity", "worker-1/identity", "host1", "the nodes stay")
	h.wantOutput(0, []string{"previously had --tag role=worker"}, "ca", "invite", "worker-*")
}

func TestSingleInvitationIsWithdrawnOnlyIfUnused(t *testing.T) {
	h := newHost(t)
	h.initCluster("host1")
	unused := h.invitation("unused")
	h.must(enrollArgs("used", h.invitation("used"))...)
	h.must("ca", "withdraw", "unused")
	h.wantOutput(8, []string{"withdrawn"}, enrollArgs("unused", unused)...)
	h.runSuggested(h.do("ca", "withdraw", "used"), "ca revoke")
	h.fails(1, []string{"did you mean unused"}, "ca", "withdraw", "unusde")

	unknown := h.invitation("unknown")
	h.runSuggested(h.do("ca", "withdraw", noAgent, "unknown"), "ca revoke")
	h.wantOutput(8, []string{"revoked"}, enrollArgs("unknown", unknown)...)

	h.invitation("--issuer", "db1")
	h.invitation("--issuer=false", "db1")
	h.caLists("db1 .* invited$")
}

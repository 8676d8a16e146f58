//go:build integration && unix

package main

import (
	"regexp"
	"strings"
	"testing"
)

// A leaf agent tracks only the leaves that it uses, but its commands must answer as those of a member do.
func TestCommandsOfALeafCoverTheFleet(t *testing.T) {
	h := newHost(t)
	h.initCluster("hub")
	invitation := h.invitationFile("dev-*")
	leaf := func(name string) *node { return h.invited(name, invitation, "--name", name, "--leaf") }
	leaf("dev-1")
	leaf("dev-2")
	for _, name := range []string{"hub", "dev-1", "dev-2"} {
		h.listen(name, "--exec", "echo "+name)
	}
	h.listen("dev-2", "--group", "workers", "--exec", "echo worker")

	for command, want := range map[string]string{
		"members":                      "dev-2",
		"groups":                       "dev-2",
		"request --all @workers x":     "dev-2: ",
		"broadcast --reliable x":       "3 other nodes",
		"broadcast x":                  "3 other nodes",
		"doctor":                       "4 nodes alive",
		"info":                         "4 alive",
		"info dev-2":                   "dev-2",
		"trace dev-2":                  "alive",
		"send --outbox --json dev-2 x": `"receiver":"alive"`,
	} {
		viewer := leaf("dev-viewer") // a new instance, which has not used any leaf yet
		verb, rest, _ := strings.Cut(command, " ")
		h.wantOutput(0, []string{want}, append([]string{verb, "--agent", viewer.name}, strings.Fields(rest)...)...)
		viewer.stop()
	}

	events := h.start("", "events", "--agent", leaf("dev-viewer").name)
	events.awaitStderr("watching")
	leaf("dev-late")
	events.awaitStdout("dev-late")
	if out := events.Out(); regexp.MustCompile(`joined +dev-1`).MatchString(out) {
		t.Errorf("a leaf that was only fetched is reported:\n%s", out)
	}
}

func TestContextReportsAnOfflineDevice(t *testing.T) {
	h := newHost(t)
	h.initCluster("hub")
	device := h.invited("dev-1", h.invitationFile("dev-*"), "--name", "dev-1", "--leaf")
	h.subscriber("dev-1", "commands")
	h.wantOutput(0, nil, "context", "add", "prod", "--join", h.invitation("laptop"))
	device.kill()
	h.awaitStatus("hub", "dev-1", "failed")

	h.wantOutput(0, []string{`"down":["dev-1"]`}, "publish", "--context", "prod", "--json", "commands", "x")
	h.wantOutput(6, []string{"listed as failed: dev-1"}, "publish", "--context", "prod", "--acked", "commands", "x")
	h.wantOutput(0, []string{"dev-1"}, "members", "--context", "prod", "--status", "failed")
}

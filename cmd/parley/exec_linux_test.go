//go:build integration

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestKilledProcessLeavesNoCommandRunning(t *testing.T) {
	h := newHost(t)
	node := h.agent("node1")
	file := filepath.Join(h.dir, "pid")
	command := "echo $$ > " + file + ".new; mv " + file + ".new " + file + "; exec sleep 1000"
	runs := func() (pid string) {
		t.Helper()
		eventually(t, "the command runs", func() bool {
			b, err := os.ReadFile(file)
			pid = strings.TrimSpace(string(b))
			return err == nil
		})
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		return pid
	}
	ended := func(pid string) {
		t.Helper()
		eventually(t, "the command has ended", func() bool {
			b, err := os.ReadFile("/proc/" + pid + "/stat")
			return err != nil || strings.Contains(string(b), ") Z ") // a container may have no init process that reaps zombies
		})
	}

	listener := h.listen("node1", "--exec", command)
	h.must("push", "node1", "x")
	pid := runs()
	listener.kill()
	ended(pid)

	// A second signal also kills the command's child processes.
	listener = h.listen("node1", "--exec", "trap '' TERM; sh -c '"+command+"'; true")
	h.must("push", "node1", "x")
	pid = runs()
	eventually(t, "the listener has ended", func() bool { return listener.cmd.Process.Signal(os.Interrupt) != nil })
	ended(pid)

	rep := h.start("", "sp", "rep", "--listen", h.ipc("rep"), "--exec", command)
	h.start("", "sp", "req", "--dial", h.ipc("rep"), "--data", "x")
	pid = runs()
	rep.kill()
	ended(pid)

	// A listener whose agent dies stops its commands.
	h.listen("node1", "--exec", command)
	h.must("push", "node1", "x")
	pid = runs()
	node.kill()
	ended(pid)
}

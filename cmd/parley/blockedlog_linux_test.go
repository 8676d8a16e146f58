//go:build integration

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// fullPipe creates a named pipe in the host's directory that has a reader but no room.
func (h *host) fullPipe(name string) (path string) {
	h.t.Helper()
	path = filepath.Join(h.dir, name)
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		h.t.Fatal(err)
	}
	fd, err := syscall.Open(path, syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { _ = syscall.Close(fd) })
	for err == nil {
		_, err = syscall.Write(fd, []byte(strings.Repeat("\n", 4096)))
	}
	return path
}

func TestBlockedLogDoesNotBlockTheAgent(t *testing.T) {
	for _, format := range []string{"text", "json"} {
		t.Run(format, func(t *testing.T) {
			h := newHost(t)
			h.installProgram()
			peer := h.agent("peer")
			log := h.fullPipe("log")
			if err := os.WriteFile(filepath.Join(h.dir, "agent.toml"), []byte("[[handler]]\nexec = 'echo note >&2; cat'\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			start := func(name, seeds string) *process {
				return h.bash(fmt.Sprintf("exec parley agent --name %s --bind 127.0.0.1:0 --join %s --config agent.toml --log-format %s --ready-file ready >%s 2>&1",
					name, seeds, format, log))
			}
			stuck := start("stuck", peer.addr+",127.0.0.1:9")
			stuck.AwaitReady(filepath.Join(h.dir, "ready"))
			h.must("request", "--agent", "peer", "--wait", "stuck", "x")
			h.must("reload", "--agent", "stuck")
			stuck.signal(syscall.SIGTERM)
			stuck.wantExit(0)
			h.awaitStatus("peer", "stuck", "left")

			if start("failing", "127.0.0.1:9").wait() == 0 {
				t.Error("an agent without a seed exited with 0")
			}
		})
	}
}

func TestBlockedOutputDoesNotBlockAListenersCommand(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	h.agent("node1")
	listener := h.bash("exec parley listen --topic t --exec 'echo note >&2; cat' >" + h.fullPipe("out") + " 2>" + h.fullPipe("log"))
	for range 3 {
		eventually(t, "the command replies", func() bool { return h.do("request", "--topic", "t", "node1", "x").code == 0 })
	}
	listener.signal(syscall.SIGTERM)
	listener.wantExit(0)
}

func TestListenerWithACommandWaitsForASlowReader(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	h.agent("node1")
	// The reader starts only when a listener that did not wait for it would have given up.
	listener := h.bash("{ head -c 65536 /dev/zero; parley listen --topic t --exec true --count 2; } | { until [ -e sent ]; do sleep 0.1; done; sleep 2; grep -ac hello >&2; }")
	listener.awaitStderr("listening at")
	for range 2 {
		h.must("send", "--topic", "t", "node1", "hello")
	}
	h.bash("touch sent").wantExit(0)
	listener.wantExit(0)
	listener.awaitStderr("\n2\n")
}

func TestListenerReportsTheOutputThatItAbandons(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	h.agent("node1")
	listener := h.bash("exec parley listen --topic t --exec true >" + h.fullPipe("out"))
	listener.awaitStderr("listening at")
	for range 2 {
		h.must("send", "--topic", "t", "node1", "x")
	}
	listener.signal(syscall.SIGTERM)
	listener.awaitStderr("without printing 2 handled messages")
}

func TestBlockedOutputDoesNotKeepAListenerFromExiting(t *testing.T) {
	for name, flags := range map[string]string{"plain": "", "raw with a command": "--raw --exec true"} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			h.installProgram()
			h.agent("node1")
			listener := h.bash("exec parley listen --topic t --grace 100ms " + flags + " >" + h.fullPipe("out"))
			listener.awaitStderr("listening at")
			if h.do("send", "--topic", "t", "--timeout", "2s", "node1", "x").code == 0 {
				t.Error("a message that was not printed counts as handled")
			}
			listener.signal(syscall.SIGTERM)
			listener.wait()
			listener.awaitStderr("exiting without printing the remaining messages")
		})
	}
}

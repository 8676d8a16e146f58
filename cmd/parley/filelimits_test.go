//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Every flag that takes a file has a size limit.
func TestLargeFilesAreRejected(t *testing.T) {
	h := newHost(t)
	h.issued("node1")
	for _, name := range []string{"big", "ca/revoked", "node1/policy"} {
		if err := os.WriteFile(filepath.Join(h.dir, name), []byte(strings.Repeat("# comment\n", 500_000)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{
		"agent --check --config big",
		"agent --check --http 127.0.0.1:0 --http-token-file big",
		"agent --check --key-file big",
		"agent --check --identity node1",
		"ca show big",
		"ca revoke node2",
		"ca issue node2",
		"sp pull --listen tls+tcp://127.0.0.1:0 --cacert big",
		"sp pull --listen tls+tcp://127.0.0.1:0 --cert big",
		"sp pull --listen tls+tcp://127.0.0.1:0 --cert node1/node.crt --key big",
	} {
		if r := h.do(strings.Fields(line)...); r.code == 0 || !strings.Contains(r.err, "the file is too large: the limit is") {
			t.Errorf("%s: got %+v, want an error that the file is too large", line, r)
		}
	}
}

// The error for a device must not suggest chmod.
func TestDevicesAsFiles(t *testing.T) {
	h := newHost(t)
	for _, flag := range []string{"--config=/dev/zero", "--key-file=/dev/zero", "--http-token-file=/dev/zero", "--http-token-file=/dev/null"} {
		if r := h.do("agent", "--check", "--http", "127.0.0.1:0", flag); r.code != 1 || !strings.Contains(r.err, "/dev/") || strings.Contains(r.err, "chmod") {
			t.Errorf("%s: got %+v, want exit code 1 and the path, without chmod", flag, r)
		}
	}
}

// A configuration in a pipe, including its handlers, is read once and survives a reload.
func TestConfigurationFromPipe(t *testing.T) {
	h := newHost(t)
	pipe := filepath.Join(h.dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(pipe, []byte("[[handler]]\nexec = 'echo piped'\n"), 0o600) }()
	one := h.agent("node1", "--config", pipe)
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	one.signal(syscall.SIGHUP)
	one.awaitStderr("a pipe can be read only once")
	if out := h.must("request", "--agent", "node1", "--wait", "node1", "x"); !strings.Contains(out, "piped") {
		t.Errorf("got reply %q, want piped", out)
	}
}

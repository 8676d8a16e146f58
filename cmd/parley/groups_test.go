//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// script writes an executable file into the host's directory.
func (h *host) script(name, text string) {
	h.t.Helper()
	syscall.ForkLock.RLock() // a child of another test must not hold the file open for writing
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o700); err != nil {
		h.t.Fatal(err)
	}
}

// shows runs a command that must succeed. Its standard error, followed by its standard output, must match pattern.
func (h *host) shows(pattern string, args ...string) {
	h.t.Helper()
	if r := h.do(args...); r.code != 0 || !matches(pattern, r.err+r.out) {
		h.t.Errorf("parley %q: exit code %d, want a match of %s in:\n%s%s", args, r.code, pattern, r.err, r.out)
	}
}

func (h *host) eventuallyShows(pattern string, args ...string) {
	h.t.Helper()
	eventually(h.t, args[0]+" shows "+pattern, func() bool { return matches(pattern, h.do(args...).out) })
}

// untilReleased is a command that runs until the file "release" exists, or its directory is gone.
const untilReleased = `while [ -d parley ] && [ ! -e release ]; do sleep 0.1; done`

func TestGroupVerbs(t *testing.T) {
	h := newHost(t)
	one := h.agent("w1")
	h.agent("w2", "--join", one.addr, "--tag", "role=web", "--group", "all")
	h.env = append(h.env, "PARLEY_AGENT=w1")

	parked := h.start("", "request", "--timeout", "1h", "--wait", "@workers", "first")
	slow := h.listen("w1", "--group", "workers", "--parallel", "1", "--grace", "1h", "--exec", untilReleased+"; echo $PARLEY_TO")
	slow.awaitStdout("first")
	waiting := h.start("", "request", "--timeout", "1h", "@workers", "second")
	h.eventuallyShows(`@workers +w1 +1/1 +1 +0 +0`, "groups")
	h.listen("w2", "--group", "@workers", "--exec", "grep -v poison")
	waiting.awaitStderr("handled by w2")

	h.shows(`"node":"w2","group":"@workers"`, "send", "--json", "--idempotent", "@workers", "x")
	h.shows(`pushed 1`, "push", "@workers", "x")
	h.shows(`handled by w2`, "send", "--owner", "k", "--idempotency-key", "k", "@all", "x")
	h.shows(`reply from w2`, "ping", "-c1", "@role=web")
	h.shows(`w2 responds for @all\ntcp://`, "addr", "@all", "rep")
	h.shows(`^@all\n@role=web\n@workers\n$`, "__complete=@", "send")
	h.fails(7, []string{"@workers (member w2)", "HANDLER FAILED"}, "send", "@workers", "poison")
	h.fails(3, []string{"NOT DELIVERED", "did you mean @workers"}, "send", "@wrokers", "x")
	h.fails(1, []string{"--owner"}, "send", "--idempotency-key", "k", "@workers", "x")

	// On SIGTERM, a listener leaves the group first and then finishes its job.
	slow.signal(syscall.SIGTERM)
	h.eventuallyShows(`FAILED\n@workers +w2 +0/4 +0 +3 +1\n$`, "groups", "workers")
	h.script("release", "")
	parked.wantExit(0)
	parked.awaitStderr("handled by w1")
	parked.awaitStdout("@workers")
}

// counter is a worker that answers with the number of messages that it has read.
const counter = `n=0
while read -r line; do
	case $line in *crash*) echo "out of luck" >&2; exit 3; esac
	id=${line#*'"id":'}; n=$((n+1))
	echo "{\"id\":${id%%,*},\"body\":$n}"
done`

func TestConfiguredHandlers(t *testing.T) {
	h := newHost(t)
	const config = `
[[handler]]
topic = "count"
worker = "sh counter"

[[handler]]
topic = ["orders.*", "default"]
group = "workers"
exec = "./process old"
`
	h.script("counter", counter)
	h.script("parley.toml", config)
	n := h.agentWithStartingHandler("w1", "--config", "parley.toml", "--grace", "1h")

	// A handler that cannot run does not enter its group, and the agent does not print its messages instead.
	h.shows(`"./process old" for orders.\*, default in @workers, 0 of 4 slots ready.*does not exist`, "info")
	h.fails(1, []string{"has not started"}, "info", "--ready", "--handlers") // as in the health checks of existing images
	h.fails(3, nil, "send", "@workers", "x")
	h.fails(7, []string{"NOT DELIVERED", "cannot run"}, "send", "w1", "x")
	h.script("process", "#!/bin/sh\nif grep -q hold; then "+untilReleased+"; fi; echo $1")
	held := h.start("", "request", "--timeout", "1h", "--wait", "@workers", "hold")
	h.eventuallyShows(`1/4`, "groups")
	h.shows(`^1$`, "request", "-t", "count", "w1", "x")

	// An invalid file changes nothing. A valid file replaces only the changed handlers, and interrupts no job.
	h.script("parley.toml", config+"parallel = 0")
	n.signal(syscall.SIGHUP)
	n.awaitStderr("handler[2].parallel is 0")
	h.script("parley.toml", strings.Replace(config, "old", "new", 1))
	n.signal(syscall.SIGHUP)
	h.eventuallyShows(`new`, "request", "@workers", "x")
	h.shows(`^2$`, "request", "-t", "count", "w1", "x")

	h.fails(7, []string{"HANDLER FAILED", "out of luck"}, "request", "-t", "count", "w1", "crash")
	h.shows(`^1$`, "request", "--wait", "-t", "count", "w1", "x")

	n.signal(syscall.SIGTERM)
	n.awaitStderr("leaving")
	h.script("release", "")
	held.awaitStdout("old")
	n.wantExit(0)
}

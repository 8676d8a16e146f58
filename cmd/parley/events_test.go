//go:build unix

package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// recordRun is a command that appends a line to the file "runs". The line has its input, and then the members that
// "parley members" lists as alive, all as JSON.
func recordRun(t *testing.T) string {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return `set -e; events=$(cat); alive=$("` + self + `" members --status alive --json); printf "%s\n" "$(printf %s "$events$alive" | tr -d "\n")" >> runs`
}

func (h *host) save(name, content string) {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, name), []byte(content), 0o700); err != nil {
		h.t.Fatal(err)
	}
}

func (h *host) awaitFile(name string) {
	h.t.Helper()
	testwait.For(h.t, name+" exists", func() bool {
		_, err := os.Stat(filepath.Join(h.dir, name))
		return err == nil
	})
}

// recordedRuns returns each run of recordRun as "joined:b left:c a b".
func (h *host) recordedRuns() (runs []string) {
	text, _ := os.ReadFile(filepath.Join(h.dir, "runs"))
	for line := range strings.Lines(string(text)) {
		if !strings.HasSuffix(line, "\n") {
			break // it is still being written
		}
		var words []string
		for dec := json.NewDecoder(strings.NewReader(line)); ; {
			var v struct {
				api.Event
				Name string
			}
			if dec.Decode(&v) != nil {
				break
			}
			if v.Member != nil {
				v.Type += ":" + v.Member.Name
			}
			words = append(words, v.Type+v.Name)
		}
		runs = append(runs, strings.Join(words, " "))
	}
	return runs
}

// runChecker returns a function that waits for the next run of recordRun and compares it.
func (h *host) runChecker() func(want string) {
	var all []string
	return func(want string) {
		h.t.Helper()
		all = append(all, want)
		testwait.For(h.t, "the run "+want, func() bool { return len(h.recordedRuns()) >= len(all) })
		if got := h.recordedRuns(); !slices.Equal(got, all) {
			h.t.Fatalf("the runs are %q, want %q", got, all)
		}
	}
}

func TestEventsExec(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	next := h.runChecker()
	h.env = append(h.env, "PARLEY_AGENT=node1") // the flag overrides it, also for the command

	// The test cannot see when a run has succeeded, so the second run blocks until the agent's shutdown interrupts it.
	const holdSecondRun = `; test $(wc -l <runs) -ne 2 || exec sleep 600`
	events := h.start("", "events", "--agent", "node2", "--exec", recordRun(t)+`; echo "$PARLEY_SOCKET"`+holdSecondRun)
	next("lagged joined:node1 joined:node2 node1 node2")
	events.awaitStdout("node2.sock")

	h.listen("node1", "--group", "workers") // only changes services
	h.must("tags", "set", "--agent", "node2", "role=web")
	next("updated:node2 node1 node2")

	two.signal(syscall.SIGINT)
	two.wantExit(0)
	events.awaitStderr("the agent node2 has stopped")
	h.agent("node2", "--join", one.addr)
	next("updated:node2 lagged joined:node1 joined:node2 node1 node2") // the interrupted run's event is repeated

	h.must("leave", "--agent", "node1")
	next("left:node1 node2")
	events.signal(syscall.SIGINT)
	events.wantExit(0)
}

func TestEventsExecRetriesAndStops(t *testing.T) {
	h := newHost(t)
	h.fails(1, []string{"--exec is empty"}, "events", "--exec", " ")
	h.fails(1, []string{"./missing does not exist"}, "events", "--exec", "./missing")
	h.fails(1, []string{"applies only to the command"}, "events", "--timeout", "1s")
	h.fails(2, []string{"no agent"}, "events", "--exec", "cat")
	h.agent("node1")
	slow := h.start("", "events", "--exec", "sleep 600", "--timeout", "10ms")
	slow.awaitStderr("exceeded its timeout of 10ms")
	slow.signal(syscall.SIGINT)
	slow.wantExit(0)

	hung := h.start("", "events", "--exec", `trap "touch stopped; exit" TERM; touch started; for i in $(seq 600); do sleep 1; done`)
	r := h.do("events", "--json", "--count", "1", "--exec", "test -e tried && exec cat; touch tried; echo no disk >&2; exit 3")
	if r.code != 0 || !strings.Contains(r.err, "no disk (exit status 3); retrying in") ||
		!strings.HasPrefix(r.out, `{"type":"lagged",`) || strings.Count(r.out, "\n") != 2 {
		t.Errorf("got %+v, want one retry and then the initial events", r)
	}
	h.awaitFile("started")
	hung.signal(syscall.SIGINT)
	hung.wantExit(0)
	h.awaitFile("stopped")
}

func TestEventHandlerOfTheAgent(t *testing.T) {
	h := newHost(t)
	h.save("lb.toml", "[[event-handler]]\nexec = '"+recordRun(t)+"'\n")
	next := h.runChecker()
	web := h.agent("web")
	for range 2 {
		lb := h.agent("lb", "--config", "lb.toml", "--join", web.addr)
		next("lagged joined:lb joined:web lb web")
		h.must("tags", "set", "--agent", "lb", "role=lb")
		next("updated:lb lb web")
		lb.signal(syscall.SIGINT)
		lb.wantExit(0)
	}
	if runs := h.recordedRuns(); len(runs) != 4 {
		t.Errorf("the shutdown ran the command: %q", runs)
	}
}

// Neither a configured event handler nor "events --exec" may run before the agent's seed has responded.
func TestEventHandlersWaitForTheSeeds(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	seed := freeport.Addr(t)
	h.save("lb.toml", "[[event-handler]]\nexec = '"+recordRun(t)+"'\n")
	h.save("seeds", "#!/bin/sh\ntouch asked\nfor i in $(seq 90); do test -e answer && break; sleep 0.1; done\necho "+seed+"\n")
	h.agent("web", "--bind", seed)
	h.agentNotReady("lb", "--config", "lb.toml", "--retry-join", "exec:./seeds")
	h.awaitFile("asked")
	events := h.start("", "events", "--agent", "lb", "--count", "1", "--exec", recordRun(t))
	events.awaitStderr("waiting until lb is ready")
	h.save("answer", "")
	events.wantExit(0)
	testwait.For(t, "both runs", func() bool { return len(h.recordedRuns()) >= 2 })
	const want = "lagged joined:lb joined:web lb web"
	if runs := h.recordedRuns(); !slices.Equal(runs, []string{want, want}) {
		t.Errorf("got runs %q, want %q twice", runs, want)
	}
}

// A run that overlaps the agent's shutdown can still list the other nodes after this one has left.
func TestEventHandlerFinishesDuringShutdown(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	record := "(" + recordRun(t) + ")" // tried twice, because on a slow machine SIGTERM interrupts "parley members"
	h.save("lb.toml", "[[event-handler]]\nexec = '"+
		`trap "" TERM; touch started; for i in $(seq 600); do test -e left && break; sleep 0.1; done; `+record+"; test -e runs || "+record+"'\n")
	web := h.agent("web")
	lb := h.agent("lb", "--config", "lb.toml", "--join", web.addr)
	h.awaitFile("started")
	lb.signal(syscall.SIGTERM)
	web.awaitStderr("member left")
	h.save("left", "")
	lb.wantExit(0)

	// The second try records no events, because the first has read them.
	if runs := h.recordedRuns(); len(runs) != 1 || !slices.Contains(strings.Fields(runs[0]), "web") {
		t.Errorf("got runs %q, want one that lists web", runs)
	}
}

func TestEventHandlerReload(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	h.save("lb.toml", "")
	lb := h.agent("lb", "--config", "lb.toml")
	reload := func(keys, want string) {
		t.Helper()
		if keys != "" {
			keys = "[[event-handler]]\n" + keys
		}
		h.save("lb.toml", keys)
		if r := h.do("reload"); !strings.Contains(r.err, want) {
			t.Fatalf("%s: got %+v, want %q", keys, r, want)
		}
	}
	infoShows := func(text string) {
		t.Helper()
		eventually(t, "info shows "+text, func() bool { return strings.Contains(h.must("info"), text) })
	}

	reload("exec = 'sleep 600'\ntimeout = '10ms'", "1 handler added, 0 replaced")
	lb.awaitStderr("event handler failed")
	infoShows("last error: the command was stopped: it exceeded its timeout of 10ms")
	reload("exec = './missing'", "./missing does not exist")
	infoShows(`"sleep 600"`)

	const hung = `exec = 'trap "touch stopped; exit" TERM; touch started; for i in $(seq 600); do sleep 1; done'`
	reload(hung, "0 handlers added, 1 replaced")
	h.awaitFile("started")
	reload(hung, "0 replaced, 0 removed, 1 unchanged")
	reload("exec = 'test -e stopped || touch overlapped'", "1 replaced")
	infoShows("1 successful run")
	if _, err := os.Stat(filepath.Join(h.dir, "overlapped")); err == nil {
		t.Error("the new command ran before the old one had exited")
	}
	reload("", "1 removed")
	if info := h.must("info"); strings.Contains(info, "event-handler") {
		t.Errorf("info shows a removed handler:\n%s", info)
	}
}

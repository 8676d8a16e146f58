//go:build integration && unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// storesJob stores a job with "parley send --outbox" and returns its ID.
func (h *host) storesJob(args ...string) string {
	h.t.Helper()
	return strings.TrimSpace(h.must(append([]string{"send", "--outbox"}, args...)...))
}

// outputHas waits until the output of a command has text.
func (h *host) outputHas(text string, args ...string) {
	h.t.Helper()
	eventually(h.t, strings.Join(args, " ")+" shows "+text, func() bool { return strings.Contains(h.do(args...).out, text) })
}

func TestJobOutcomes(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.listen("node1", "--group", "g", "--exec", "sh")
	job := func(script string) string { return h.storesJob("--result", "--attempts", "2", "@g", script) }

	done := job(`echo "attempt $PARLEY_ATTEMPT"; [ "$PARLEY_ATTEMPT" = 2 ]`)
	if out := h.must("outbox", "result", done); out != "attempt 2\n" {
		t.Errorf("got result %q, want attempt 2", out)
	}
	h.fails(1, []string{"it is done"}, "outbox", "rm", done)
	h.outputHas(`"body":""`, "outbox", "result", "--json", job("true"))
	h.fails(6, []string{"no result"}, "outbox", "result", job("head -c 1100000 /dev/zero"))
	h.fails(7, []string{"broken"}, "outbox", "result", job("echo broken >&2; exit 1"))
	h.fails(1, []string{"has no job"}, "outbox", "result", "@g/99")

	later := job("echo delay=2h; exit 75")
	h.outputHas("starts in", "outbox")
	h.outputHas("1 delayed job", "info")
	h.fails(5, []string{"delayed until"}, "outbox", "result", "--no-wait", later)
	h.must("outbox", "rm", later)
	h.fails(4, []string{"canceled"}, "outbox", "result", later)
}

func TestDeployOfAListenerUsesNoAttempt(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"), "--print", "off")
	for _, to := range []string{"@g", "node1"} {
		id := h.storesJob("--result", "--attempts", "1", to, "x")
		started := func() string {
			content, _ := os.ReadFile(filepath.Join(h.dir, "started"))
			return string(content)
		}
		const command = `echo "$PARLEY_JOB_ID $PARLEY_ATTEMPT" >%s/started; `

		// In the first deploy the grace period expires. In the second, the supervisor signals the command too.
		old := h.listen("node1", "--group", "g", "--grace", "100ms", "--exec", fmt.Sprintf(command, h.dir)+"exec sleep 600")
		eventually(t, "the job starts", func() bool { return started() == id+" 1\n" })
		old.Signal(syscall.SIGTERM)
		old.Wait()
		h.start("", "listen", "--agent", "node1", "--group", "g", "--exec", "kill $PPID $$").Wait()

		worker := h.listen("node1", "--group", "g", "--worker", `while read -r m; do
			case $m in *'"job_id":"`+id+`","attempt":3'*) echo "${m%?},\"body\":\"third\"}" ;; *) echo "$m" ;; esac
		done`)
		if out := h.must("outbox", "result", id); strings.TrimSpace(out) != "third" {
			t.Errorf("result of %s: got %q, want third", id, out)
		}
		worker.Signal(syscall.SIGTERM)
		worker.Wait()
	}
}

func TestGroupsShowsIsolatedJobs(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.storesJob("@g", "x")
	crash := func() { h.start("", "listen", "--agent", "node1", "--group", "g", "--exec", "kill -9 $PPID").Wait() }
	crash()
	h.outputHas(`"waiting":1,"delayed":0,"running":0,"dead":0,"oldest_seconds"`, "groups", "--json")
	crash()
	h.outputHas(`"isolated":1`, "groups", "--json")
	if r := h.do("groups"); !strings.Contains(r.err, "@g: 1 job in isolation") {
		t.Errorf("got %+v, want a note about 1 job in isolation", r)
	}
}

func TestShorterKeepResultsAppliesToExistingJobs(t *testing.T) {
	h := newHost(t)
	dir := h.dataDir("node1")
	first := h.agent("node1", "--data-dir", dir)
	id := h.storesJob("--result", "away", "x")
	h.must("outbox", "rm", id)
	h.fails(4, []string{"canceled"}, "outbox", "result", id)
	first.Kill()
	h.agent("node1", "--data-dir", dir, "--keep-results", "1ms")
	eventually(t, "the job is forgotten", func() bool { return h.do("outbox", "result", id).code == 1 })
}

func TestJobsOfAWorker(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.listen("node1", "--group", "g", "--worker", `while read -r m; do
		case $m in
		*'"later"'*) more='"exit":75,"delay":7200' ;;
		*'"wrong"'*) more='"body":null,"body_base64":"?"' ;;
		*'"attempt":1'*) more='"body":"first"' ;;
		esac
		echo "${m%?},$more}"
	done`)
	ids := strings.Fields(h.feed("later\nwrong\nright\n", "send", "--outbox", "--result", "--lines", "@g").out)
	if len(ids) != 3 {
		t.Fatalf("got IDs %q, want 3", ids)
	}
	h.outputHas(`"state":"delayed"`, "outbox", "result", "--json", "--no-wait", ids[0])
	h.fails(6, []string{"no result"}, "outbox", "result", ids[1])
	h.outputHas("first", "outbox", "result", ids[2])
}

func TestLargeOutboxIsCounted(t *testing.T) {
	h := newHost(t)
	h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.feed(strings.Repeat("x\n", 300), "send", "--outbox", "--lines", "away")
	h.storesJob("--delay", "1h", "away", "x")
	if out := h.must("outbox"); !strings.Contains(strings.Join(strings.Fields(out), " "), "WHY away 300 0 1 0 no node") {
		t.Errorf("got counts:\n%.500s\nwant 300 waiting and 1 delayed", out)
	}
	for arg, want := range map[string]int{"ls": 302, "--json": 301, "--dead": 0} {
		if got := strings.Count(h.must("outbox", arg), "\n"); got != want {
			t.Errorf("outbox %s has %d lines, want %d", arg, got, want)
		}
	}
}

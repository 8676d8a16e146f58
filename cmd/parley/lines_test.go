//go:build integration && unix

package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

// numbered returns the numbers from first to last, one per line.
func numbered(first, last int) string {
	var b strings.Builder
	for i := first; i <= last; i++ {
		fmt.Fprintln(&b, i)
	}
	return b.String()
}

// linesHost returns a host whose commands use node1, with a timeout that is long enough for a busy machine.
func linesHost(t *testing.T) *host {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=node1", "PARLEY_PRINT=off", "PARLEY_TIMEOUT="+waitLimit.String())
	return h
}

// subscribe starts a subscriber and waits until the publishers know of it.
func (h *host) subscribe(args ...string) *process {
	h.t.Helper()
	p := h.start("", append([]string{"subscribe"}, args...)...)
	p.awaitStderr("subscribed at")
	return p
}

// startOpen starts parley with a standard input that stays open, like a pipe from tail -f.
func (h *host) startOpen(args ...string) (p *process, write func(string)) {
	h.t.Helper()
	in, keyboard, err := os.Pipe()
	if err != nil {
		h.t.Fatal(err)
	}
	defer in.Close()
	h.t.Cleanup(func() { keyboard.Close() })
	p = &process{t: h.t, name: strings.Join(args, " "), cmd: exec.Command(os.Args[0], args...)}
	p.cmd.Dir, p.cmd.Env, p.cmd.Stdin = h.dir, h.env, in
	p.run()
	return p, func(text string) {
		h.t.Helper()
		if _, err := io.WriteString(keyboard, text); err != nil {
			h.t.Fatal(err)
		}
	}
}

// wantExit checks the exit code, and that standard error contains each of texts.
func (r result) wantExit(t *testing.T, code int, texts ...string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d: %s", r.code, code, r.err)
	}
	for _, text := range texts {
		if !strings.Contains(r.err, text) {
			t.Errorf("%q is not in %s", text, r.err)
		}
	}
}

func TestLinesArriveInOrder(t *testing.T) {
	h := linesHost(t)
	one := h.agent("node1", "--data-dir", "data")
	h.agent("node2", "--join", one.addr)
	for i, c := range []struct {
		command string
		lines   int
	}{
		{"publish", 20_000}, {"publish --json", 2000}, {"publish --acked --parallel 1", 50},
		{"push node2", 2000}, {"send --parallel 1 node2", 50}, {"send --outbox node2", 200},
		{"publish --wait --join " + one.addr, 50}, {"push node2 --join " + one.addr, 50},
	} {
		topic, input := fmt.Sprint("topic", i), numbered(1, c.lines)
		receive := h.subscribe
		if !strings.HasPrefix(c.command, "publish") {
			receive = func(args ...string) *process { return h.listen("node2", args...) }
		}
		receiver := receive("-a", "node2", "--raw", "--topic", topic, "--count", fmt.Sprint(c.lines))
		h.feed(input, append(strings.Fields(c.command), "--lines", "--topic", topic)...).wantExit(t, 0)
		receiver.wantExit(0)
		if got := receiver.out.String(); got != input {
			t.Errorf("%s: %d bytes of %d arrived: %.200q", c.command, len(got), len(input), got)
		}
	}
}

func TestRequestLines(t *testing.T) {
	h := linesHost(t)
	h.agent("node1")
	h.listen("node1", "--topic", "default", "--exec", "cat")
	h.listen("node1", "--topic", "odd", "--exec", `read n; [ $((n % 2)) = 1 ] && printf '%s\nis odd\r\n' $n`)

	r := h.feed("\ufeffa\r\n\n\xff\x00\n"+numbered(1, 30)+"last", "request", "--lines", "node1")
	if r.code != 0 || r.out != "a\n\n\xff\x00\n"+numbered(1, 30)+"last\n" {
		t.Errorf("got %+v, want each line echoed", r)
	}

	r = h.feed(numbered(1, 4), "request", "--lines", "--keep-going", "-t", "odd", "node1")
	r.wantExit(t, 6, "2 of 4 lines handled; HANDLER FAILED: lines 2, 4\n", "line 2: request to node1 failed", "several lines")
	if r.out != "1\\nis odd\n\n3\\nis odd\n\n" {
		t.Errorf("got replies %q, want escaped replies for lines 1 and 3, and empty lines for 2 and 4", r.out)
	}

	r = h.feed(numbered(1, 4), "request", "--lines", "--json", "--parallel", "1", "-t", "odd", "node1")
	r.wantExit(t, 6, "HANDLER FAILED: line 2. Nothing after line 2 was sent. Use --from-line 3")
	wantField(t, r.out, "line", "1", "2")
	wantField(t, r.out, "body", `1\nis odd\r\n`, "")
	wantField(t, r.out, "code", "", "handler_failed")
}

func TestLinesThatFail(t *testing.T) {
	h := linesHost(t)
	h.agent("node1")
	h.listen("node1", "--topic", "default", "--raw")
	three := numbered(1, 3)

	h.feed("", "send", "--lines", "node1").wantExit(t, 0, "0 lines")
	h.feed(three, "send", "--lines", "nobody").wantExit(t, 3, "NOT DELIVERED: line 1. Nothing after line 1")
	h.feed(three, "push", "--lines", "--keep-going", "-t", "unheard", "node1").wantExit(t, 7, "NOT DELIVERED: lines 1-3\n")
	h.feed(three, "publish", "--lines", "--keep-going", "--require", "unheard").wantExit(t, 7, "NOT DELIVERED: lines 1-3\n")
	h.feed(three, "publish", "--lines", "unheard").wantExit(t, 0, "line 1 went to no subscriber", "3 lines queued")
	h.feed(three, "publish", "--lines", "--keep-going", "--acked", "unheard").wantExit(t, 7, "NOT DELIVERED: lines 1-3\n")
	h.feed(three, "publish", "--lines", "--acked", "--keep", "kept").wantExit(t, 0, "3 lines published (3 to no subscriber)")
	if r := h.feed(three, "publish", "--lines", "--acked", "--keep", "--json", "kept"); strings.Count(r.out, `"outcome":"queued"`) != 3 {
		t.Errorf("retained lines without a subscriber: got %s, want 3 queued", r.out)
	}
	h.feed("\xff\xfea\x00", "send", "--lines", "node1").wantExit(t, 1, "no line was sent", "UTF-16")
	h.fails(1, []string{"--file"}, "send", "--lines", "node1", "jobs.txt")
	h.fails(1, []string{"require --lines"}, "send", "--parallel", "1", "node1", "x")
	h.fails(1, []string{"cannot read"}, "send", "--lines", "--file", ".", "node1")

	largest := strings.Repeat("x", api.MaxMessage)
	for _, verb := range []string{"send", "push"} {
		r := h.feed("a\n"+largest+"\r\n"+largest+"x\nb\n", verb, "--lines", "--keep-going", "node1")
		r.wantExit(t, 6, "line 3: the line is too large", "3 of 4 lines", "NOT DELIVERED: line 3\n")
	}

	h.subscribe("jobs", "--exec", `[ "$(cat)" != 2 ]`)
	h.feed(three, "publish", "--lines", "--acked", "--keep-going", "jobs").wantExit(t, 6, "PARTIAL: line 2\n", "node1 (HANDLER FAILED)")
}

func TestLinesWithAKeyAreHandledOnce(t *testing.T) {
	h := linesHost(t)
	h.agent("node1")
	listener := h.listen("node1", "--raw")
	send := []string{"send", "--lines", "--parallel", "1", "--idempotency-key", "k", "node1"}
	h.feed(numbered(1, 3), send...).wantExit(t, 0)
	h.feed(numbered(1, 5), append(send, "--from-line", "2")...).wantExit(t, 0, "4 lines handled")
	h.feed(numbered(2, 3), send...).wantExit(t, 8, "NOT DELIVERED: line 1")
	listener.awaitStdout("5\n")
	if got := listener.out.String(); got != numbered(1, 5) {
		t.Errorf("the listener got %q, want lines 1 to 5 once each", got)
	}
}

func TestOpenInputOutlastsTheAgent(t *testing.T) {
	h := linesHost(t)
	one := h.agent("node1")
	subscriber := h.subscribe("--raw", "log")
	publisher, write := h.startOpen("publish", "--lines", "--json", "--keep-going", "log")
	for i := 1; i <= 3; i++ {
		write(numbered(i, i))
		subscriber.awaitStdout(numbered(1, i))
		publisher.awaitStdout(fmt.Sprintf(`"line":%d`, i))
	}
	one.kill()
	h.agent("node1")
	subscriber.Until("it has subscribed again", func() bool { return strings.Count(subscriber.Err(), "subscribed at") == 2 })
	write("4\n")
	subscriber.awaitStdout(numbered(1, 4))
	publisher.awaitStdout(`"line":4`)
	publisher.signal(syscall.SIGINT)
	publisher.wantExit(130)
	publisher.awaitStderr("4 of 4 lines queued. Nothing after line 4 was sent")
}

func TestLinesInFlightAreReportedAsUnknown(t *testing.T) {
	t.Parallel()
	for name, code := range map[string]int{"kill": 6, "interrupt": 130} {
		t.Run(name, func(t *testing.T) {
			h := linesHost(t)
			one := h.agent("node1")
			listener := h.listen("node1", "--raw", "--exec", `[ "$(cat)" = 1 ] || exec sleep 600`)
			sender := h.start(numbered(1, 9), "send", "--lines", "--parallel", "2", "node1")
			listener.awaitStdout("2\n")
			listener.awaitStdout("3\n")
			if name == "kill" {
				one.kill()
			} else {
				sender.signal(syscall.SIGINT)
			}
			sender.wantExit(code)
			sender.awaitStderr("1 of 3 lines handled. UNKNOWN: lines 2-3. Nothing after line 3 was sent")
		})
	}
}

func TestLinesStopAtAClosedOutput(t *testing.T) {
	h := linesHost(t)
	h.agent("node1")
	h.listen("node1", "--exec", "cat")
	reader, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	reader.Close()
	defer out.Close()
	p := h.launch(numbered(1, 1000), out, "request", "--lines", "node1")
	p.wantExit(6)
	p.awaitStderr("was sent. Cannot print the results")
}

func TestSubscribeToSeveralPatterns(t *testing.T) {
	h := linesHost(t)
	h.agent("node1")
	subscriber := h.subscribe("--json", "--count", "3", "orders.*", "*.new", "--topic", "alerts")
	h.must("publish", "--acked", "orders.new", "x")
	h.fails(7, []string{"no subscribers"}, "publish", "--acked", "other", "x")
	h.must("publish", "--acked", "users.new", "x")
	h.must("publish", "alerts", "x")
	subscriber.wantExit(0)
	wantField(t, subscriber.out.String(), "topic", "orders.new", "users.new", "alerts")
	if ids := fieldOfEach(t, subscriber.out.String(), "id"); len(ids) != 3 || ids[1] == ids[2] || ids[2] == "" {
		t.Errorf("got IDs %q, want 3 distinct ones", ids)
	}

	handler := h.subscribe("--count", "20", "--exec", "mkdir running && cat >> handled && rmdir running", "jobs.*", "*.a", "chores")
	for _, topic := range []string{"jobs.a", "chores"} {
		h.feed(strings.Repeat("x\n", 15), "publish", "--lines", topic).wantExit(t, 0)
	}
	handler.wantExit(0)
	if got, err := os.ReadFile(filepath.Join(h.dir, "handled")); len(got) != 20 {
		t.Errorf("the commands handled %q, %v; want 20 messages: %s", got, err, handler.Err())
	}

	draining := h.subscribe("a", "b")
	draining.signal(syscall.SIGTERM)
	draining.wantExit(0)
}

func TestFrozenSubscriberReportsMessagesLostAtShutdown(t *testing.T) {
	h := linesHost(t)
	agent := h.agent("node1", "--grace", "500ms")
	subscriber := h.subscribe("--raw", "news")
	subscriber.suspend()
	h.feed(strings.Repeat(strings.Repeat("x", 250)+"\n", 10_000), "publish", "--lines", "news").wantExit(t, 0)
	agent.signal(syscall.SIGTERM)
	agent.wantExit(1)
	subscriber.signal(syscall.SIGCONT)
	subscriber.awaitStderr("missed")
}

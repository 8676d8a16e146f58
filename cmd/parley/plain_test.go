//go:build integration && unix

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// cat is a third-party SP command-line tool.
type cat struct{ name, dial string }

func eachCat(t *testing.T, f func(*testing.T, cat)) {
	for _, c := range []cat{{"nngcat", "--dial"}, {"nanocat", "--connect"}} {
		t.Run(c.name, func(t *testing.T) {
			c.installed(t)
			f(t, c)
		})
	}
}

func (c cat) installed(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath(c.name); err != nil {
		t.Skipf("%s is not installed (Debian: nng-utils, nanomsg-utils)", c.name)
	}
}

// command returns a command that runs the tool and dials url.
func (c cat) command(t *testing.T, role, url string, args ...string) *exec.Cmd {
	return exec.CommandContext(t.Context(), c.name, append([]string{role, c.dial, url}, args...)...)
}

// request sends the contents of file as a request, and returns the reply.
func (c cat) request(t *testing.T, url, file string) string {
	t.Helper()
	cmd := c.command(t, "--req", url, "--file", file, "--raw")
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v: %v, %s", cmd, err, errs.String())
	}
	return out.String()
}

// addr returns the URL that "parley addr" prints.
func (h *host) addr(args ...string) string {
	h.t.Helper()
	return strings.TrimSpace(h.must(append([]string{"addr"}, args...)...))
}

func TestListenerAnswersPlainRequests(t *testing.T) {
	t.Parallel()
	eachCat(t, func(t *testing.T, c cat) {
		h := newHost(t)
		one := h.agent("node1")
		h.listen("node1", "--exec", `test "$PARLEY_FROM" = node1 || test -z "$PARLEY_FROM$PARLEY_TOPIC" -a -n "$PARLEY_REMOTE" && cat`)
		// A listener for specific topics does not receive plain requests.
		h.listen("node1", "--topic", "orders.*", "--exec", "echo wrong")
		url := h.addr("node1", "rep")
		sizes := []int{1, 256, 1<<20 - 4, 1 << 20}
		if c.name == "nanocat" { // its limit of 1 MiB includes the SP header, and it aborts on an empty body
			sizes = sizes[:3]
		} else {
			sizes = append(sizes, 0)
		}
		for _, size := range sizes {
			file := filepath.Join(h.dir, fmt.Sprint("body", size))
			body := make([]byte, size)
			for i := range body {
				body[i] = byte(i * i / 7)
			}
			if err := os.WriteFile(file, body, 0o600); err != nil {
				t.Fatal(err)
			}
			if got := c.request(t, url, file); got != string(body) {
				t.Errorf("sent %d bytes, and got a different reply of %d bytes", size, len(got))
			}
		}

		// A message over the limit closes the connection on every retry.
		file := filepath.Join(h.dir, "large")
		if err := os.WriteFile(file, make([]byte, 1<<20+1), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := c.command(t, "--req", url, "--file", file)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		one.awaitStderr("1048577 bytes, the limit is 1048576 bytes")
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if got := h.must("request", "node1", "a node asks"); got != "a node asks" {
			t.Errorf("request from a node: got %q, want the body echoed", got)
		}
	})
}

func TestPlainPushesReachAListenerOrArePrinted(t *testing.T) {
	t.Parallel()
	eachCat(t, func(t *testing.T, c cat) {
		h := newHost(t)
		one := h.agent("node1")
		url := h.addr("node1", "pull")
		push := func(body string) {
			t.Helper()
			args := []string{"--data", body}
			if c.name == "nanocat" {
				args = append(args, "--interval", "1") // otherwise it exits before the message is sent
			}
			cmd := c.command(t, "--push", url, args...)
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { // the cancelled context kills the tool, but does not reap it
				_ = cmd.Process.Kill()
				_ = cmd.Wait()
			})
		}
		push("to nobody")
		one.awaitStdout(`"" 9B "to nobody"`)
		if out := one.out.String(); !strings.Contains(out, " push from plain@127.0.0.1:") {
			t.Errorf("the agent printed %s, want a push from plain@127.0.0.1", out)
		}
		l := h.listen("node1", "--json")
		push("to a listener")
		l.awaitStdout("to a listener")
		var m struct {
			Kind, From, Topic, Remote, Body string
			Plain                           bool
		}
		for line := range strings.Lines(l.out.String()) {
			if strings.Contains(line, "to a listener") {
				if err := json.Unmarshal([]byte(line), &m); err != nil {
					t.Fatal(err)
				}
			}
		}
		if m.Kind != "push" || m.From != "" || m.Topic != "" || !m.Plain || m.Body != "to a listener" || !strings.HasPrefix(m.Remote, "127.0.0.1:") {
			t.Errorf("got %+v, want a plain push from 127.0.0.1", m)
		}
	})
}

// TestPlainUnanswered checks that a failed request gets no reply, that a client's disconnect stops the command, and
// that many clients can make requests concurrently.
func TestPlainUnanswered(t *testing.T) {
	c := cat{"nngcat", "--dial"}
	c.installed(t)
	h := newHost(t)
	one := h.agent("node1")
	url := h.addr("node1", "rep")
	ask := func(body string) *exec.Cmd {
		cmd := c.command(t, "--req", url, "--data", body)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	waiting := ask("nobody")
	one.awaitStderr("no listener")
	l := h.listen("node1", "--exec", "echo oops >&2; exit 3")
	failing := ask("fail")
	l.awaitStderr("oops (exit status 3)")
	for _, cmd := range []*exec.Cmd{waiting, failing} {
		if err := cmd.Process.Kill(); err != nil {
			t.Errorf("the client exited, want it still waiting for a reply: %v", err)
		}
		_ = cmd.Wait()
	}
	l.kill()

	l = h.listen("node1", "--exec", "read x; echo $$ > pid; exec sleep 1000")
	killed := ask("x")
	eventually(t, "the command runs", func() bool { b, _ := os.ReadFile(filepath.Join(h.dir, "pid")); return len(b) > 0 })
	_ = killed.Process.Kill()
	_ = killed.Wait()
	l.awaitStderr("the sender is no longer waiting for the reply")
	l.kill()

	h.listen("node1", "--parallel", "8", "--exec", "cat")
	var wg sync.WaitGroup
	for i := range testwait.Size(16, 50) {
		wg.Go(func() {
			want := fmt.Sprint("hello ", i)
			got, err := c.command(t, "--req", url, "--data", want, "--raw").Output()
			if string(got) != want || err != nil {
				t.Errorf("sent %q, got %q, %v; want it echoed", want, got, err)
			}
		})
	}
	wg.Wait()
}

func TestPlainOffAdvertisesNoEndpoints(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--plain", "off", "--plain-rep-port", "1")
	if strings.Contains(one.errOut.String(), "nanomsg/NNG") {
		t.Errorf("the banner mentions plain endpoints: %s", one.errOut.String())
	}
	if r := h.do("addr", "node1"); r.code != 0 || r.out != "" || !strings.Contains(r.err, "--plain is off") {
		t.Errorf("addr: got %+v, want only a note that --plain is off", r)
	}
	if got := h.must("addr", "node1", "--all"); strings.Count(got, "unicast-") != 2 || strings.Count(got, "\n") != 2 {
		t.Errorf("addr --all printed\n%s\nwant only the two unicast endpoints", got)
	}
	h.fails(7, []string{"does not offer", `"rep"`}, "addr", "node1", "rep")
	// With a gossip key, plain endpoints are off unless --plain is on.
	h.must("keygen", "--out", "key")
	for name, args := range map[string][]string{"keyed": nil, "open": {"--plain", "on"}} {
		h.agent(name, append(args, "--key-file", "key")...)
		if got := h.do("addr", "--agent", name, name).out; (got == "") != (args == nil) {
			t.Errorf("%s: got endpoints %q, want some only with --plain on", name, got)
		}
	}
	h.fails(1, []string{"--plain", "on or off"}, "agent", "--name", "node2", "--plain", "maybe")
	h.fails(1, []string{"--relay", "on or off"}, "agent", "--name", "node2", "--relay", "maybe")
}

func TestAddr(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	lines := strings.Split(strings.TrimSpace(h.must("addr", "node1")), "\n")
	if len(lines) != 2 || !strings.HasPrefix(lines[0], "pull  tcp://127.0.0.1:") || !strings.HasPrefix(lines[1], "rep   tcp://127.0.0.1:") {
		t.Errorf("addr printed %q, want the pull and rep endpoints", lines)
	}
	rep := h.addr("node1", "rep")
	if other := h.addr("node1", "rep/rep"); rep != other || rep != strings.Fields(lines[1])[1] {
		t.Errorf("got %s for rep, %s for rep/rep and %q in the list, want one URL", rep, other, lines[1])
	}
	want := fmt.Sprintf("{\"node\":\"node1\",\"name\":\"rep\",\"role\":\"rep\",\"service\":\"rep/rep\",\"url\":%q}\n", rep)
	if got := h.must("addr", "node1", "rep", "--json"); got != want {
		t.Errorf("in JSON: %s, want %s", got, want)
	}
	if got := h.must("addr", "node1", "--all", "--json"); strings.Count(got, "\n") != 4 {
		t.Errorf("addr --all --json printed\n%s\nwant 4 lines", got)
	}
	h.fails(7, []string{"did you mean rep"}, "addr", "node1", "rip")
	h.fails(1, []string{"NODE [NAME]"}, "addr", "node1", "rep", "pull")
}

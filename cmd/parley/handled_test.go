//go:build integration && unix

package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// newWorkerHost is like newHost, but its agents use the default --print setting.
func newWorkerHost(t *testing.T) *host {
	t.Helper()
	h := newHost(t)
	h.env = slices.DeleteFunc(h.env, func(kv string) bool { return strings.HasPrefix(kv, "PARLEY_PRINT=") })
	return h
}

// touch creates an empty file in the host's directory, which is the working directory of listeners' commands.
func (h *host) touch(name string) {
	h.t.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, name), nil, 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// checked runs a command whose topic is checked by a listener query. A query that is not answered within 2 s lets
// this message pass, and later ones for a while. After such a slow call, checked removes what was stored and repeats
// the command.
func (h *host) checked(agent string, args ...string) result {
	h.t.Helper()
	begun := time.Now()
	r := h.do(args...)
	if r.code != 0 || time.Since(begun) < 2*time.Second {
		return r
	}
	eventually(h.t, "the query is answered", func() bool {
		for _, e := range h.waiting(agent) {
			h.must("outbox", "rm", "-a", agent, e.ID)
		}
		r = h.do(args...)
		return r.code != 0
	})
	return r
}

func TestMisspeltTopic(t *testing.T) {
	h := newWorkerHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	two := h.agent("node2", "--join", one.addr)
	worker := h.listen("node2", "--topic", "orders.new", "--exec", "cat")
	h.must("send", "-a", "node1", "--wait", "--topic", "orders.new", "node2", "hello")
	h.fails(7, []string{"no listener for topic default"}, "send", "-a", "node1", "node2", "typo") // the agent's output is no terminal
	for _, verb := range []string{"send node2", "request node2", "push node2", "send --outbox node2", "broadcast --reliable"} {
		r := h.checked("node1", append(strings.Fields(verb), "-a", "node1", "--topic", "oders.new", "typo")...)
		if said := r.out + r.err; r.code != 7 || !strings.Contains(said, "NOT DELIVERED") || !strings.Contains(said, "did you mean orders.new?") {
			t.Errorf("%s: got %+v, want exit code 7, NOT DELIVERED and a suggestion", verb, r)
		}
	}
	push := []string{"push", "--join", one.addr, "node2", "--topic", "oders.new", "typo"}
	h.check(h.checked("node1", push...), 7, []string{"did you mean orders.new?"}, push...)
	h.fails(1, []string{`"orders.*"`}, "listen", "-a", "none", "--topic", "orders.>")
	if printed := two.out.String() + worker.out.String(); strings.Contains(printed, "typo") || len(h.waiting("node1")) > 0 {
		t.Errorf("a rejected message was printed or stored:\n%s", printed)
	}
	h.stores("-a", "node1", "node2", "--topic", "oders.new", "--force", "meant")
	h.listen("node2", "--topic", "oders.new").awaitStdout(`"meant"`)
}

func TestMisspeltTopicOverHTTP(t *testing.T) {
	h := newWorkerHost(t)
	const token = "0123456789abcdefghijklmnopqrstuv"
	h.env = append(h.env, "PARLEY_HTTP_TOKEN="+token)
	addr := freeport.Addr(t)
	h.agent("node1", "--http", addr, "--join", h.agent("node2").addr)
	h.listen("node2", "--topic", "orders.*", "--exec", "cat")
	for _, path := range []string{"nodes/node2/send?", "nodes/node2/request?", "broadcast?reliable=true&"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+"/v1/"+path+"topic=oders.new&timeout=1m", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+token)
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode < 400 || !strings.Contains(string(got), `"no_listener"`) || !strings.Contains(string(got), "did you mean orders.new?") {
			t.Errorf("%s: got %s, %s, %v; want no_listener with a suggestion", path, resp.Status, got, err)
		}
	}
}

func TestOutboxWaitsForItsWorker(t *testing.T) {
	h := newWorkerHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.listen("node1", "--topic", "order") // similar to "orders", which must still not count as a typo
	worker := h.listen("node1", "--topic", "orders", "--exec", "cat")
	worker.signal(syscall.SIGTERM)
	worker.wantExit(0)
	for _, topic := range []string{"orders", "default"} {
		if said := h.stores("node1", "--topic", topic, "tea"); !strings.Contains(said, "no listener") {
			t.Fatalf("send --outbox printed %q, want a warning about no listener", said)
		}
		eventually(t, "the outbox says why it waits", func() bool {
			all := h.waiting("node1")
			if len(all) != 1 || all[0].Attempts > 0 {
				t.Fatalf("got outbox entries %+v, want one without attempts", all)
			}
			return strings.Contains(all[0].Why, "no listener for topic "+topic)
		})
		h.listen("node1", "--topic", topic, "--exec", "cat").awaitStdout(`"tea"`)
		h.awaitEmptyOutbox("node1")
	}
	if out := one.out.String(); out != "" {
		t.Errorf("the agent printed %s, want nothing", out)
	}
}

// A listener reattaches to the same agent after a restart, and --count continues where it was.
func TestListenerReattaches(t *testing.T) {
	h := newWorkerHost(t)
	one := h.agent("node1")
	l := h.start("", "listen", "--topic", "t", "--count", "3")
	l.awaitStderr("listening at node1")
	h.agent("other")
	send := func() { h.must("send", "-a", "node1", "--wait", "--timeout", "1m", "--topic", "t", "node1", "x") }
	send()
	h.must("leave", "-a", "node1")
	one.wantExit(0)
	one = h.agent("node1")
	send()
	one.crash()
	h.agent("node1")
	send()
	l.wantExit(0)
	if n := strings.Count(l.out.String(), "\n"); n != 3 {
		t.Errorf("the listener printed %d messages, want 3", n)
	}
}

func TestListenerFinishesItsWork(t *testing.T) {
	h := newWorkerHost(t)
	h.agent("node1")
	l := h.listen("node1", "--topic", "t", "--grace", "2m", "--exec", "touch busy; until test -e go; do sleep 0.05; done; cat")
	request := h.start("", "request", "node1", "--topic", "t", "--timeout", "1m", "begun")
	eventually(t, "the command runs", func() bool { return !gone(filepath.Join(h.dir, "busy")) })
	l.signal(syscall.SIGTERM)
	l.awaitStderr("command")
	// A rejection does not use up the idempotency key.
	later := []string{"send", "node1", "--topic", "t", "--idempotency-key", "k", "later"}
	h.fails(7, []string{"NOT DELIVERED", "its listener has exited"}, later...)
	h.touch("go")
	request.wantExit(0)
	l.wantExit(0)
	l = h.listen("node1")
	h.must(later...)
	l.awaitStdout("later")
}

func TestWaitForListener(t *testing.T) {
	h := newWorkerHost(t)
	h.agent("node1")
	watcher := h.listen("node1", "--watch")
	request := h.start("", "request", "node1", "--topic", "t", "--wait", "--timeout", "1m", "early")
	watcher.awaitStdout("early")
	h.listen("node1", "--topic", "t", "--exec", "cat")
	request.wantExit(0)
}

// An outbox message in delivery is safe on disk, so its sender still exits successfully.
func TestSenderLeavesDuringDelivery(t *testing.T) {
	h := newWorkerHost(t)
	one := h.agent("node1", "--data-dir", h.dataDir("node1"))
	h.agent("node2", "--join", one.addr)
	worker := h.listen("node2", "--exec", "exec sleep 1000")
	h.stores("-a", "node1", "node2", "slow")
	worker.awaitStdout("slow")
	one.signal(syscall.SIGTERM)
	one.wantExit(0)
}

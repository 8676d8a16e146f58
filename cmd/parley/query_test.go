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
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// webFleet starts the agent "admin", and agents with the tag role=web that run a command for each request.
func (h *host) webFleet(commands ...string) (admin *node, web []*node) {
	admin = h.agent("admin")
	for i, command := range commands {
		name := "web" + string(rune('1'+i))
		web = append(web, h.agent(name, "--join", admin.addr, "--tag", "role=web"))
		h.listen(name, "--exec", command)
	}
	return admin, web
}

func (h *host) requestAll(args ...string) result {
	h.t.Helper()
	return h.do(append([]string{"request", "--all", "--agent", "admin", "--timeout", "1m"}, args...)...)
}

func repliesByNode(t *testing.T, output string) map[string]api.ReplyJSON {
	t.Helper()
	replies := make(map[string]api.ReplyJSON)
	for line := range strings.Lines(output) {
		var reply api.ReplyJSON
		if err := json.Unmarshal([]byte(line), &reply); err != nil || replies[reply.Node].Node != "" {
			t.Fatalf("the line %.200q is invalid or repeats a node: %v", line, err)
		}
		replies[reply.Node] = reply
	}
	return replies
}

func TestRequestAll(t *testing.T) {
	h := newHost(t)
	h.webFleet(`printf 'one\r\n\ntwo\033[2J\r'; cat`, `grep -v fail || { echo so far; echo why >&2; exit 3; }`, "true")

	r := h.requestAll("@role=web", "--parallel", "1", "body")
	if want := "web1: one\nweb1:\nweb1: two\\x1b[2J\\rbody\nweb2: body\nweb3:\n"; r.code != 0 || r.out != want || r.err != "" {
		t.Errorf("got %+v, want %q", r, want)
	}

	r = h.requestAll("--to", "*", "--json", "fail")
	replies := repliesByNode(t, r.out)
	if failed := replies["web2"]; r.code != 6 || len(replies) != 4 || failed.ExitCode != 3 || *failed.Body != "so far\n" || replies["admin"].Code != api.CodeNoListener {
		t.Errorf("to all nodes: got %+v, want exit code 6 and 4 replies, with web2 and admin failed", r)
	}

	r = h.requestAll("@role=web", "--parallel", "1", "--fail-fast", "fail")
	want := "web2: so far\nweb2: HANDLER FAILED: its handler failed: why (exit status 3)\nweb3: NOT DELIVERED: not sent: the query stopped after web2 failed\n"
	if r.code != 6 || !strings.HasSuffix(r.out, want) || !strings.Contains(r.err, "1 of 3 nodes replied, 1 failed, 1 skipped") {
		t.Errorf("with --fail-fast: got %+v, want exit code 6 and output ending in %q", r, want)
	}

	if r := h.do("request", "--agent", "admin", "web2", "fail"); r.code != 7 || r.out != "" || !strings.HasPrefix(r.err, "so far\n") {
		t.Errorf("single request: got %+v, want exit code 7 and the output on standard error", r)
	}
	if r := h.do("request", "--agent", "admin", "--json", "web2", "fail"); !strings.Contains(r.out, `"exit_code":3,"body":"so far\n"`) {
		t.Errorf("single request with --json: got %+v, want the exit code and the output", r)
	}

	for _, args := range [][]string{{"*", "web1"}, {"*"}} {
		if r := h.requestAll(args...); !strings.Contains(r.out, "web3:\n") {
			t.Errorf("%q: got %+v, want a reply from web3", args, r)
		}
	}

	// These mistakes must be rejected instead of sending the request to all nodes.
	for args, want := range map[string]string{
		"": "needs a target", "role=web": "needs a target", "web1": "needs a target", "web|x": "needs a target",
		"*|--parallel=0": "between 1 and 1024", "*|--parallel=1025": "from 1 to 1024", "*|--lines": "cannot be combined", "*|--topic=$t": "reserved",
		"@role=web|--owner=k": "omit --owner",
	} {
		if r := h.requestAll(strings.Split(args, "|")...); r.code != 1 || r.out != "" || !strings.Contains(r.err, want) {
			t.Errorf("%q: got %+v, want exit code 1 and %q", args, r, want)
		}
	}
	if r := h.requestAll("@role=wbe"); r.code != 3 || !strings.Contains(r.err, "did you mean @role=web") {
		t.Errorf("empty group: got %+v, want exit code 3 and a suggestion", r)
	}
}

func TestRequestAllCarriesLargeRepliesAndOutput(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	h.webFleet("head -c 1048576 /dev/zero", "head -c 1000000 /dev/zero; exit 200", "printf '\\377'; kill -9 $$")
	replies := repliesByNode(t, h.requestAll("@role=web", "--json").out)
	if r := replies["web1"]; r.Body == nil || len(*r.Body) != api.MaxMessage {
		t.Errorf("largest reply: got %s %s, want MaxMessage bytes", r.Outcome, r.Error)
	}
	if r := replies["web2"]; r.ExitCode != 200 || r.Body == nil || len(*r.Body) != 1_000_000 {
		t.Errorf("large output: got %s %s, want exit code 200 and 1000000 bytes", r.Outcome, r.Error)
	}
	if r := replies["web3"]; r.ExitCode != 137 || r.Base64 == nil || *r.Base64 != "/w==" {
		t.Errorf("killed command: got %+v, want exit code 137 and its output", r)
	}
}

func TestRequestAllListsNodesThatAreDown(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	admin, web := h.webFleet("echo ok", "echo ok")
	check := func(want map[string]api.Code) {
		t.Helper()
		for _, via := range []string{"--agent=admin", "--join=" + admin.addr} {
			r := h.do("request", "--all", via, "--json", "--timeout", "1m", "@role=web")
			replies := repliesByNode(t, r.out)
			if r.code != 6 || len(replies) != 2 || replies["web1"].Code != want["web1"] || replies["web2"].Code != want["web2"] {
				t.Errorf("%s: got %+v, want exit code 6 and the codes %v", via, r, want)
			}
		}
	}
	web[0].kill()
	h.awaitStatus("admin", "web1", "failed")
	h.awaitStatus("web2", "web1", "failed")
	check(map[string]api.Code{"web1": api.CodeNodeFailed})
	if r := h.do("request", "--all", "--join", admin.addr, "--timeout", "1m", "--to", "web1,web2", "--alive"); r.code != 0 || r.out != "web2: ok\n" {
		t.Errorf("by name, from a node that joined after the failure: got %+v, want only web2's reply", r)
	}
	web[1].kill()
	h.awaitStatus("admin", "web2", "failed")
	check(map[string]api.Code{"web1": api.CodeNodeFailed, "web2": api.CodeNodeFailed})

	// Both kinds of advice in the error work.
	h.must("members", "--agent", "admin", "--forget", "--name", "web2")
	waiting := h.start("", "request", "--all", "--agent", "admin", "--wait", "--timeout", "1m", "@role=web")
	h.agent("web1", "--join", admin.addr, "--tag", "role=web") // its listener reconnects
	waiting.wantExit(0)
	if got := waiting.Out(); got != "web1: ok\n" {
		t.Errorf("with --wait: got %q, want web1: ok", got)
	}
}

func TestInterruptedQueryAccountsForEveryNode(t *testing.T) {
	checkInterruptedQuery(t, func(_ *node, query *process) {
		query.signal(syscall.SIGINT)
		query.wantExit(130)
	})
}

func TestQueryAccountsForEveryNodeWhenItsAgentDies(t *testing.T) {
	checkInterruptedQuery(t, func(admin *node, query *process) {
		admin.kill()
		query.wantExit(6)
		if got := query.Err(); strings.Contains(got, "for web2") || !strings.Contains(got, "the agent at") {
			t.Errorf("the error does not blame the local agent: %s", got)
		}
	})
}

// checkInterruptedQuery calls interrupt while the second of three nodes handles its request.
func checkInterruptedQuery(t *testing.T, interrupt func(admin *node, query *process)) {
	testwait.Heavy(t)
	h := newHost(t)
	started := filepath.Join(t.TempDir(), "started")
	admin, _ := h.webFleet("echo ok", "touch "+started+"; sleep 600", "echo ok")
	query := h.start("", "request", "--all", "--agent", "admin", "--json", "--parallel", "1", "--timeout", "10m", "@role=web")
	eventually(t, "the second request runs", func() bool { _, err := os.Stat(started); return err == nil })
	interrupt(admin, query)
	replies := repliesByNode(t, query.Out())
	got := []string{replies["web1"].Outcome, replies["web2"].Outcome, replies["web3"].Outcome}
	if !slices.Equal(got, []string{api.OutcomeHandled, api.Unknown, api.NotDelivered}) {
		t.Errorf("got %s, want web1 handled, web2 unknown and web3 not delivered", query.Out())
	}
}

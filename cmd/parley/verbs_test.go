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
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestSendAndRequest(t *testing.T) {
	h := newHost(t)
	_, two := h.pair()
	h.must("send", "--agent", "node1", "node2", "hello", "--topic", "greeting")
	two.awaitStdout(`send from node1 greeting 5B "hello"` + "\n")
	// Text from other nodes is escaped.
	h.must("send", "--agent", "node1", "node2", "\x1b[2J\nnode9: hi")
	two.awaitStdout(`"\x1b[2J\nnode9: hi"` + "\n")
	h.must("send", "--agent", "node1", "node2", strings.Repeat("long ", 100))
	two.awaitStdout(` 500B "` + strings.Repeat("long ", 100) + `"`)
	// A node can send to itself.
	h.must("send", "--agent", "node2", "node2", "note to self")
	two.awaitStdout("note to self")

	h.fails(7, []string{"request to node2", "NOT DELIVERED", "no listener"}, "request", "--agent", "node1", "node2", "hi")
	l := h.listen("node2", "--exec", "tr a-z A-Z")
	if got := h.must("request", "--agent", "node1", "node2", "hello"); got != "HELLO" {
		t.Errorf("got reply %q, want HELLO", got)
	}
	l.awaitStdout(`request from node1 default 5B "hello"`)
	l.signal(syscall.SIGINT)
	if code := l.wait(); code != 0 {
		t.Errorf("interrupted listen: got exit code %d, want 0", code)
	}
	eventually(t, "the listener is detached", func() bool {
		return h.do("request", "--agent", "node1", "node2", "hi").code == 7
	})

	if r := h.do("send", "--agent", "node1", "--json", "node2", "hello"); !strings.Contains(r.out, `"outcome":"handled"`) || r.err != "" {
		t.Errorf("send --json: got %+v, want handled and no standard error", r)
	}
	if strings.Contains(two.out.String(), "level=") || strings.Contains(two.errOut.String(), "hello") {
		t.Error("messages and log are mixed")
	}
}

func TestErrors(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	h.fails(2, []string{"no agent is running here", "parley agent"}, "members")
	h.fails(2, []string{"no agent named \"x\""}, "members", "--agent", "x")
	h.fails(2, []string{"NOT DELIVERED", "nowhere.sock"}, "send", "--socket", "nowhere.sock", "node2", "x")
	h.fails(1, []string{"NODE"}, "send")
	h.fails(1, []string{"quotes"}, "send", "node2", "two", "words")
	h.fails(1, []string{"--bind", "scheme"}, "agent", "--name", "a", "--bind", "tcp://127.0.0.1:0")

	one, two := h.pair()
	h.fails(2, []string{"node1, node2", "--agent"}, "send", "node2", "x")
	h.fails(3, []string{"send to noed2", "NOT DELIVERED", "did you mean node2"}, "send", "--agent", "node1", "noed2", "x", "--timeout", "1h") // fails immediately
	h.timesOut([]string{"NOT DELIVERED", "the node did not appear within"}, "send", "--agent", "node1", "node3", "x", "--wait", "--timeout", "100ms")
	h.fails(3, []string{"did you mean node"}, "addr", "--agent", "node1", "node")
	h.fails(1, []string{`"no/name"`, "a-z"}, "send", "--agent", "node1", "no/name", "x")
	h.fails(1, []string{"--topic", "255"}, "send", "--agent", "node1", "node2", "x", "--topic", strings.Repeat("x", 256))
	h.fails(1, []string{"--topic", "orders.*"}, "listen", "--agent", "node1", "--topic", "orders.>")
	h.fails(1, []string{"reserved"}, "send", "--agent", "node1", "node2", "x", "--topic", "$broadcast")
	h.fails(1, []string{"itself"}, "join", "--agent", "node1", one.addr)
	closed := freeport.Addr(t)
	h.fails(5, []string{"join via " + closed, "refused", "--retry-join"}, "join", "--agent", "node1", closed)

	two.kill()
	h.awaitStatus("node1", "node2", "failed")
	h.fails(4, []string{"send to node2", "NOT DELIVERED", "failed"}, "send", "--agent", "node1", "node2", "x")
	h.fails(4, []string{"failed"}, "addr", "node2")
}

func TestPushAndBroadcast(t *testing.T) {
	h := newHost(t)
	_, two := h.pair()
	three := h.agent("node3", "--join", two.addr)
	h.awaitStatus("node1", "node3", "alive")
	h.must("push", "--agent", "node1", "node2", "one", "two", "three")
	two.awaitStdout(`"three"`)
	if out := two.out.String(); strings.Index(out, `"one"`) > strings.Index(out, `"two"`) || strings.Index(out, `"two"`) > strings.Index(out, `"three"`) {
		t.Errorf("out of order:\n%s", out)
	}

	h.must("broadcast", "--agent", "node1", "psst")
	two.awaitStdout(`broadcast from node1 default 4B "psst"`)
	three.awaitStdout(`broadcast from node1 default 4B "psst"`)
	if got := h.must("broadcast", "--agent", "node1", "--reliable", "tea"); got != "node2  handled\nnode3  handled\n" {
		t.Errorf("got receipt %q, want node2 and node3 handled", got)
	}
	two.awaitStdout(`"tea"`)
	three.awaitStdout(`"tea"`)
	big := strings.Repeat("x", 1025)
	h.check(h.feed(big, "broadcast", "--agent", "node1"), 9, []string{"NOT DELIVERED", "1025", "1024", "--reliable"}, "broadcast 1025 bytes")
	if r := h.feed(strings.Repeat("x", 1<<20), "broadcast", "--agent", "node1", "--reliable", "--json"); r.code != 0 || strings.Count(r.out, `"outcome":"handled"`) != 2 {
		t.Errorf("reliable broadcast of the maximum size: got %+v, want 2 handled", r)
	}

	h.listen("node3", "--topic", "odd", "--exec", "echo not today >&2; false")
	r := h.do("broadcast", "--agent", "node1", "--reliable", "--topic", "odd", "x")
	if r.code != 6 || !strings.Contains(r.out, "node2  handled\n") || !strings.Contains(r.out, "node3  HANDLER FAILED") || !strings.Contains(r.out, "not today") {
		t.Errorf("broadcast that fails at node3: got %+v, want exit code 6 and both outcomes", r)
	}
}

func TestWithoutAnAgent(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	events := h.start("", "events", "--agent", "node1", "--json")
	events.awaitStderr("watching")
	e := newPeerHost(t, h)
	e.must("send", "--join", one.addr, "node2", "by send")
	two.awaitStdout(`"by send"`)
	e.must("push", "--join", one.addr, "node2", "by push")
	two.awaitStdout(`"by push"`)
	e.must("broadcast", "--join", one.addr, "by gossip")
	one.awaitStdout(`"by gossip"`)
	two.awaitStdout(`"by gossip"`)
	if got := e.must("broadcast", "--join", one.addr, "--reliable", "by links"); got != "node1  handled\nnode2  handled\n" {
		t.Errorf("got receipt %q, want node1 and node2 handled", got)
	}
	h.listen("node2", "--exec", "tr a-z A-Z")
	if got := e.must("request", "--join", one.addr, "node2", "hello"); got != "HELLO" {
		t.Errorf("got reply %q, want HELLO", got)
	}
	if got := e.must("ping", "--join", one.addr, "node2", "-c", "2", "-i", "10ms"); strings.Count(got, "reply from node2") != 2 {
		t.Errorf("ping printed %q, want 2 replies", got)
	}
	if got := e.must("addr", "--join", one.addr, "node2", "unicast-rep"); !strings.HasPrefix(got, "tcp://127.0.0.1:") {
		t.Errorf("addr printed %q, want a loopback URL", got)
	}
	var names []string
	for line := range strings.Lines(e.must("members", "--join", one.addr)) {
		names = append(names, strings.Fields(line)[0])
	}
	if !slices.Equal(names, []string{"NAME", "node1", "node2"}) {
		t.Errorf("members lists %q, want node1 and node2", names)
	}
	e.fails(3, []string{"NOT DELIVERED", "did you mean node2"}, "send", "--join", one.addr, "noed2", "x")
	closed := freeport.Addr(t)
	e.fails(5, []string{"join via " + closed, "refused"}, "send", "--join", closed, "node2", "x")
	// --wait covers a node that joins later.
	late := e.start("", "send", "--join", one.addr, "node3", "--wait", "--timeout", "50s", "welcome")
	three := h.agent("node3", "--join", one.addr)
	three.awaitStdout(`"welcome"`)
	if code := late.wait(); code != 0 {
		t.Errorf("send --wait: got exit code %d, want 0", code)
	}

	// None of those clients was ever a member.
	events.awaitStdout("node3")
	for line := range strings.Lines(events.out.String()) {
		var ev struct {
			Type   string
			Time   time.Time
			Member struct{ Name string }
		}
		if err := json.Unmarshal([]byte(line), &ev); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		if !strings.HasPrefix(ev.Member.Name, "node") || ev.Time.IsZero() {
			t.Errorf("got event %s, want only timed events of the agents", line)
		}
	}
	if got := h.must("members", "--agent", "node1", "--json"); strings.Count(got, "\n") != 3 {
		t.Errorf("node1 lists\n%s\nwant 3 members", got)
	}
}

// newPeerHost returns a second host of the same cluster, without agents.
func newPeerHost(t *testing.T, h *host) *host {
	t.Helper()
	dir, err := os.MkdirTemp("", "pe")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return &host{t: t, dir: dir, env: append(slices.Clone(h.env), "XDG_RUNTIME_DIR="+dir, "PARLEY_SOCKET_DIR="+filepath.Join(dir, "parley"))}
}

func TestMembersInfoTags(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--tag", "role=db", "--tag", "zone=a")
	two := h.agent("node2", "--tag", "role=web", "--join", one.addr)
	names := func(args ...string) string {
		var names []string
		for line := range strings.Lines(h.must(append([]string{"members", "--agent", "node1", "--json"}, args...)...)) {
			var m struct {
				Name, Addr, Status string
				Tags, Services     map[string]string
				Since              time.Time
			}
			if err := json.Unmarshal([]byte(line), &m); err != nil {
				t.Fatal(err)
			}
			if m.Addr == "" || m.Status != "alive" || m.Tags["role"] == "" || m.Since.IsZero() ||
				!strings.HasPrefix(m.Services["unicast-rep"], "tcp://127.0.0.1:") {
				t.Errorf("a member has missing fields: %s", line)
			}
			names = append(names, m.Name)
		}
		return strings.Join(names, " ")
	}
	for _, c := range []struct {
		args []string
		want string
	}{
		{nil, "node1 node2"}, {[]string{"--name", "*2"}, "node2"}, {[]string{"--name", "/1$/"}, "node1"},
		{[]string{"--tag", "role=web"}, "node2"}, {[]string{"--tag", "zone"}, "node1"}, {[]string{"--status", "failed"}, ""},
	} {
		if got := names(c.args...); got != c.want {
			t.Errorf("members %q lists %q, want %q", c.args, got, c.want)
		}
	}

	if got := h.must("tags", "--agent", "node1"); got != "role=db\nzone=a\n" {
		t.Errorf("tags printed %q, want role=db and zone=a", got)
	}
	h.must("tags", "set", "--agent", "node1", "zone=b", "tier=1")
	h.must("tags", "delete", "--agent", "node1", "role")
	if got := h.must("tags", "--agent", "node1", "--json"); got != `{"tier":"1","zone":"b"}`+"\n" {
		t.Errorf("tags --json printed %q, want tier=1 and zone=b", got)
	}
	eventually(t, "node2 sees the new tags", func() bool {
		return strings.Contains(h.must("members", "--agent", "node2", "--tag", "tier=1", "--tag", "zone=b"), "node1")
	})
	h.fails(1, []string{"unknown tag role"}, "tags", "delete", "--agent", "node1", "role")
	h.fails(1, []string{"KEY=VALUE"}, "tags", "set", "--agent", "node1", "oops")
	h.fails(9, []string{"512"}, "tags", "set", "--agent", "node1", "a="+strings.Repeat("x", 120), "b="+strings.Repeat("x", 120), "c="+strings.Repeat("x", 120), "d="+strings.Repeat("x", 120))

	var info struct {
		Name, Addr, Socket string
		Encrypted          bool
		PID                int
		Stats              map[string]map[string]any
	}
	if err := json.Unmarshal([]byte(h.must("info", "--agent", "node2", "--json")), &info); err != nil {
		t.Fatal(err)
	}
	if info.Name != "node2" || info.Addr != two.addr || info.PID != two.cmd.Process.Pid || info.Encrypted || info.Stats["cluster"]["alive"] != 2.0 {
		t.Errorf("got info %+v, want node2 unencrypted with 2 live members", info)
	}
	if got := h.must("info", "--agent", "node2"); !strings.Contains(got, "2 alive, 0 left, 0 failed") {
		t.Errorf("info lacks the member counts:\n%s", got)
	}
	if got := h.must("addr", "--agent", "node1", "node2"); strings.Count(got, "tcp://127.0.0.1:") != 2 {
		t.Errorf("addr printed\n%s\nwant 2 endpoints", got)
	}
}

func TestPing(t *testing.T) {
	h := newHost(t)
	h.pair()
	r := h.do("ping", "--agent", "node1", "node2", "-c", "3", "-i", "10ms")
	if r.code != 0 || strings.Count(r.out, "reply from node2: seq=") != 3 || !strings.Contains(r.err, "3 sent, 3 received, 0% lost, min/avg/max") {
		t.Errorf("ping: got %+v, want 3 replies and statistics", r)
	}
	p := h.start("", "ping", "--agent", "node1", "node2", "-i", "10ms")
	p.awaitStdout("seq=3 ")
	p.signal(syscall.SIGINT)
	if code := p.wait(); code != 0 || !strings.Contains(p.errOut.String(), "ping statistics") {
		t.Errorf("interrupted ping: got exit code %d, %s; want 0 and statistics", code, p.errOut.String())
	}
	if r := h.do("ping", "--agent", "node1", "nodeX"); r.code != 3 {
		t.Errorf("ping of an unknown node: got %+v, want exit code 3", r)
	}
}

func TestProgramVerbs(t *testing.T) {
	h := newHost(t)
	if got := h.must("keygen"); len(got) != 45 {
		t.Errorf("keygen printed %q, want 45 bytes", got)
	}
	file := filepath.Join(h.dir, "key")
	h.must("keygen", "--out", file)
	info, err := os.Stat(file)
	if err != nil || info.Mode().Perm() != 0o600 || info.Size() != 45 {
		t.Errorf("key file: got %v, %v; want 45 bytes with mode 0600", info, err)
	}
	h.fails(1, []string{"already"}, "keygen", "--out", file)
	var v struct{ Version, Go string }
	if err := json.Unmarshal([]byte(h.must("version", "--json")), &v); err != nil || v.Version == "" || v.Go == "" {
		t.Errorf("version: got %+v, %v; want both versions", v, err)
	}
	for _, shell := range []string{"bash", "zsh", "fish", "powershell"} {
		if got := printedBy(t, "completion", shell); !strings.Contains(got, "parley") {
			t.Errorf("completion %s printed %q, want a script", shell, got)
		}
	}
	h.fails(1, []string{"fish"}, "completion", "tcsh")
	if got := printedBy(t, "help", "all"); !strings.Contains(got, "EXIT CODES") || !strings.Contains(got, "broadcast") {
		t.Errorf("help all lacks the exit codes or a command:\n%s", got)
	}
	if got := printedBy(t, "send", "node2", "--help"); !strings.Contains(got, "EXAMPLES") || !strings.Contains(got, "PARLEY_SEND_TOPIC") {
		t.Errorf("send --help lacks the examples or the variables:\n%s", got)
	}
	if got := printedBy(t, "__complete=mem"); got == "" {
		t.Error("got no completion for a command prefix")
	}
	h.agent("node7")
	eventually(t, "a node name is completed", func() bool { return h.must("__complete=", "send") == "node7\n" })
}

func TestDemo(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	if out := h.must("demo"); !strings.Contains(out, "node3") || strings.Contains(out, "\x1b[") {
		t.Errorf("the demo printed\n%s\nwant node3 and no escape sequences", out)
	}
}

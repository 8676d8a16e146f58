//go:build integration && unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// foreign starts a third-party program, or skips the test if it is not installed.
func (h *host) foreign(program string, args ...string) *process {
	h.t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		h.t.Skipf("%s is not installed; Debian has it in nng-utils or nanomsg-utils", program)
	}
	p := &process{t: h.t, name: program + " " + strings.Join(args, " "), done: make(chan struct{})}
	p.cmd = exec.Command(path, args...)
	p.cmd.Dir = h.dir
	p.run()
	return p
}

// ipc returns the URL of a Unix socket in the host's directory.
func (h *host) ipc(name string) string { return "ipc://" + filepath.Join(h.dir, name) }

// awaitURL waits until a "parley sp" process listens, and returns its URL.
func (p *process) awaitURL() string {
	p.t.Helper()
	url := ""
	eventually(p.t, "parley "+p.name+" listens", func() bool {
		for line := range strings.Lines(p.errOut.String()) {
			for _, begin := range []string{"listening at ", "offering "} {
				if rest, ok := strings.CutPrefix(line, begin); ok {
					_, after, found := strings.Cut(rest, " at ")
					if !found {
						after = rest
					}
					url = strings.TrimSpace(after)
					return true
				}
			}
		}
		return false
	})
	return url
}

// The flag spellings in the manuals of nngcat and nanocat mean the same to parley sp.
func TestSPSpellings(t *testing.T) {
	h := newHost(t)
	if got := h.must("sp", "-V"); !strings.HasPrefix(got, "parley ") {
		t.Errorf("-V printed %q, want the version", got)
	}
	unix := "unix://" + filepath.Join(h.dir, "r")
	url := h.start("", "sp", "--rep", "--listen:tcp4://127.0.0.1:0/", "--bind", unix, "-ecat").awaitURL()
	testwait.For(t, "the unix socket exists", func() bool { return !gone(filepath.Join(h.dir, "r")) })
	if r := h.feed("hi", "sp", "req", "-xr", "-F-"); r.out != "hi\n" {
		t.Errorf("-F-: got %+v, want hi", r)
	}
	for _, line := range [][]string{
		{"nngcat", "--req", "--dial:" + strings.Replace(url, "tcp", "tcp4", 1) + "/", "-Dhi", "--quot"},
		{"nngcat", "--req0", "--dial", unix, "--data:hi", "--recv-t", "100", "-Q"},
		{"nanocat", "--req", "--connect=" + url, "--socket-name", "x", "--recv-timeout=-1", "-QDhi"},
	} {
		ours := h.must(append([]string{"sp"}, line[1:]...)...)
		theirs := h.foreign(line[0], line[1:]...)
		theirs.wantExit(0)
		if ours != "\"hi\"\n" || theirs.out.String() != ours {
			t.Errorf("%q printed %q and parley printed %q, want a quoted hi from both", line, theirs.out.String(), ours)
		}
	}
}

func TestSPTimeouts(t *testing.T) {
	h := newHost(t)
	url := h.ipc("nobody")
	h.fails(5, []string{"no message arrived within 50ms", "nobody"}, "sp", "pull", "--dial", url, "--recv-timeout", "50ms")
	h.fails(5, []string{"NOT DELIVERED", "1 peer did not connect within 50ms", "nobody"}, "sp", "push", "--dial", url, "-D", "x", "--send-timeout", "0.05")
}

// If all commands of a worker are running, a request goes to a free worker.
func TestSPBusyWorker(t *testing.T) {
	h := newHost(t)
	busy := h.start("", "sp", "rep", "--listen", "tcp://127.0.0.1:0", "--parallel", "1", "--exec", "exec sleep 600")
	h.start("", "sp", "req", "--dial", busy.awaitURL(), "-D", "long")
	busy.awaitStdout("long")
	free := h.start("", "sp", "rep", "-X", "free", "-D", "done")
	if got := h.must("sp", "req", "--dial", busy.awaitURL(), "--dial", free.awaitURL(), "--peers", "2", "-D", "x", "--count", "2"); got != "done\ndone\n" {
		t.Errorf("got %q, want two replies from the free worker", got)
	}
}

func TestSPInterrupted(t *testing.T) {
	h := newHost(t)
	for _, args := range [][]string{{"pull"}, {"rep", "-D", "x"}, {"respondent", "-D", "x"}} {
		p := h.start("", append([]string{"sp", args[0], "--listen", "tcp://127.0.0.1:0"}, args[1:]...)...)
		p.awaitURL()
		p.signal(syscall.SIGINT)
		p.wantExit(0)
	}
	p := h.start("", "sp", "pull", "--listen", "tcp://127.0.0.1:0", "--count", "3")
	p.awaitURL()
	p.signal(syscall.SIGINT)
	p.wantExit(130)

	// An interrupted wait for an answer is a failure.
	for ask, answer := range map[string]string{"req": "rep", "surveyor": "respondent"} {
		answers := h.start("", "sp", answer, "--listen", h.ipc(answer), "--exec", "sleep 60")
		asks := h.start("", "sp", ask, "--dial", answers.awaitURL(), "-D", "x", "--recv-timeout", "60")
		answers.awaitStdout("x")
		asks.signal(syscall.SIGINT)
		asks.wantExit(130)
		if !strings.Contains(asks.errOut.String(), "interrupted while waiting for a reply (UNKNOWN)") || strings.Contains(asks.errOut.String(), "no answer from") {
			t.Errorf("%s printed %s, want only an UNKNOWN interruption", ask, asks.errOut.String())
		}
	}
}

func TestSPUsage(t *testing.T) {
	h := newHost(t)
	for _, test := range []struct {
		words string
		args  string
	}{
		{"missing role", ""},
		{"missing role", "--dial tcp://127.0.0.1:1"},
		{"one role", "--rep --pull --dial tcp://127.0.0.1:1"},
		{"missing address", "pull"},
		{"tcp://localhost:5555", "pull --dial localhost:5555"},
		{"is neither a URL nor a name", "pull --dial a*b"},
		{`scheme "http" is not supported; use one of tcp, tls+tcp, ipc, ws, wss`, "pull --dial http://127.0.0.1:1"},
		{"not a port", "pull -L 0"},
		{"unknown format", "pull -L 1 --format xml"},
		{"--quoted cannot be combined with --hex", "pull -L 1 --hex --quoted"},
		{"--data cannot be combined", "rep -L 1 --data x --file y"},
		{"--exec cannot be combined", "rep -L 1 --data x --exec cat"},
		{"use a duration such as 500ms, or 2 for seconds", "pull -L 1 --recv-timeout soon"},
		{"pull has no --data", "--pull -L 1 --data x"},
		{"--date", "pull -L 1 --date x"},
		{"requires a certificate", "pull --listen tls+tcp://127.0.0.1:1"},
		{"listen on prices", "pull --listen parley://node1/prices"},
		{"requires --cert", "pull --dial tls+tcp://127.0.0.1:1 --key k"},
		{"--recv-maxsz must be", "pull -L 1 -Z 99999999"},
		{"choose a shorter path", "pull -X " + strings.Repeat("d", 120)},
		{"--lines cannot be combined", "push -L 1 --lines -D x"},
	} {
		h.fails(1, []string{test.words}, append([]string{"sp"}, strings.Fields(test.args)...)...)
	}
	h.fails(2, []string{"no agent is running here"}, "sp", "pull", "--listen", "work")
	h.fails(2, []string{"no agent is running here"}, "sp", "pull", "--dial", "parley://node1/work")
	if got := h.must("help", "sp", "pull"); !strings.Contains(got, "--recv-timeout") || !strings.Contains(got, "EXAMPLES") {
		t.Errorf("help lacks the flags or the examples: %s", got)
	}
	if got := h.must("-v"); !strings.HasPrefix(got, "parley ") {
		t.Errorf("parley -v printed %s, want the version", got)
	}
}

func TestSPExec(t *testing.T) {
	h := newHost(t)
	up := h.start("", "sp", "rep", "-x", "s", "--exec", `tr a-z A-Z; echo " $PARLEY_KIND"; [ -n "$PARLEY_REMOTE" ]`, "--count", "2", "--silent")
	if r := h.feed("a\nb\n", "sp", "req", "-X", "s", "--raw"); r.code != 0 || r.out != "A request\nB request\n" {
		t.Errorf("got %+v, want two uppercase replies", r)
	}
	up.wantExit(0)
	if up.errOut.String() != "" {
		t.Errorf("with --silent: got %q on standard error, want nothing", up.errOut.String())
	}

	// A command that fails leaves the request without a reply.
	bad := h.start("", "sp", "rep", "-X", "t", "--exec", "echo no good >&2; exit 3", "--count", "1")
	h.fails(5, []string{"UNKNOWN"}, "sp", "req", "--dial", bad.awaitURL(), "-D", "x")
	bad.wantExit(0)
	bad.awaitStderr("no good (exit status 3)")

	mute := h.start("", "sp", "rep", "-X", "m")
	mute.awaitStderr("no replies will be sent")
	h.fails(5, []string{"within 200ms", "--recv-timeout"}, "sp", "req", "--dial", mute.awaitURL(), "-D", "x", "--recv-timeout", "200ms")
}

func TestSPSurvey(t *testing.T) {
	h := newHost(t)
	url := h.start("", "sp", "respondent", "-X", "r", "-D", "well").awaitURL()
	mute := h.start("", "sp", "respondent", "-X", "m", "--count", "1").awaitURL() // exits without answering
	r := h.do("sp", "surveyor", "-D", "well?", "--recv-timeout", "100", "--dial", url, "--dial", mute)
	if r.code != 6 || r.out != "well\n" || !strings.Contains(r.err, "no answer from "+mute) || !strings.Contains(r.err, "1 answer, and 1 is missing") {
		t.Errorf("got %+v, want exit code 6 with one answer and one missing", r)
	}
}

func TestSPTLS(t *testing.T) {
	h := newHost(t)
	cert := func(name string) string {
		path := filepath.Join(h.dir, name)
		out, err := exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes",
			"-keyout", path+".key", "-out", path, "-days", "2", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost").CombinedOutput()
		if err != nil {
			t.Skipf("openssl cannot create a certificate: %v %s", err, out)
		}
		key, err := os.ReadFile(path + ".key")
		if err != nil {
			t.Fatal(err)
		}
		f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := f.Write(key); err != nil {
			t.Fatal(err)
		}
		return path
	}
	ours := cert("ours.pem")
	listen := func(flags ...string) string {
		rep := h.start("", append([]string{"sp", "rep", "--listen", "tls+tcp://127.0.0.1:0", "-E", ours, "-D", "secret"}, flags...)...)
		return strings.Replace(rep.awaitURL(), "127.0.0.1", "localhost", 1)
	}
	open, mutual := listen("--cacert", ours, "--insecure"), listen("--cacert", ours)
	ask := []string{"sp", "req", "--verbose", "-D", "x", "--dial"}
	for _, flags := range [][]string{{open, "--cacert", ours}, {open, "--insecure"}, {mutual, "--cacert", ours, "--cert", ours, "--key", ours}} {
		if got := h.must(slices.Concat(ask, flags)...); got != "secret\n" {
			t.Errorf("%q: got %q, want secret", flags, got)
		}
	}
	h.start("", append(ask, open)...).awaitStderr("failed to verify certificate")
	h.start("", append(ask, mutual, "--cacert", ours)...).awaitStderr("certificate required")
}

func TestSPNames(t *testing.T) {
	h := newHost(t)
	one, two := h.pair()
	// The dialer may start before any node offers the name.
	all := h.start("", "sp", "surveyor", "--agent", "node1", "--dial", "health", "-D", "well?", "--recv-timeout", "1m")
	all.awaitStderr("no node offers health")
	r2 := h.start("", "sp", "respondent", "--agent", "node2", "--listen", "health", "--data", "two is well")
	url := r2.awaitURL()
	all.wantExit(0)
	if all.out.String() != "two is well\n" {
		t.Errorf("got answers %q, want that of node2", all.out.String())
	}
	if got := h.must("addr", "--agent", "node1", "node2", "health/respondent"); got != url+"\n" {
		t.Errorf("parley addr printed %q, want %s", got, url)
	}
	r1 := h.start("", "sp", "respondent", "--agent", "node1", "--listen", "health", "--data", "one is well")
	r1.awaitURL()
	eventually(t, "both answer", func() bool {
		return strings.Count(h.must("sp", "surveyor", "--agent", "node2", "--dial", "parley://health", "-D", "well?", "--recv-timeout", "1m"), "\n") == 2
	})
	if got := h.must("sp", "surveyor", "--agent", "node2", "--dial", "parley://node1/health", "-D", "well?", "--recv-timeout", "1m", "--json"); strings.Count(got, "\n") != 1 ||
		!strings.Contains(got, `"node":"node1"`) || !strings.Contains(got, `"body":"one is well"`) {
		t.Errorf("got %s, want only the answer of node1", got)
	}
	// With --join, no agent is needed. --insecure must not make the command dial with TLS.
	for _, flags := range [][]string{nil, {"--insecure"}} {
		args := append([]string{"sp", "surveyor", "--join", one.addr, "--cluster", filepath.Base(h.dir), "--profile", "lan", "--dial", "parley://node2/health", "-D", "well?", "--recv-timeout", "1m"}, flags...)
		if got := h.must(args...); got != "two is well\n" {
			t.Errorf("with --join %v: got %q, want the answer of node2", flags, got)
		}
	}
	h.fails(1, []string{"requires a running agent"}, "sp", "respondent", "--join", one.addr, "--cluster", filepath.Base(h.dir), "--profile", "lan", "--listen", "other", "-D", "x", "--silent")

	// Only one process on a node can offer a name.
	h.fails(8, []string{"node1 already offers it", "choose another name"}, "sp", "respondent", "--agent", "node1", "--listen", "health", "-D", "x", "--silent")

	// An offer is withdrawn when its process is killed, and restored when a killed agent restarts.
	r1.kill()
	service := func(agent, node string) bool {
		return h.do("addr", "--agent", agent, node, "health/respondent").code == 0
	}
	eventually(t, "the dead one's offer is withdrawn", func() bool { return !service("node2", "node1") })
	two.kill()
	r2.awaitStderr("retrying")
	two = h.agent("node2", "--join", one.addr)
	r2.awaitStderr("reconnected to the agent")
	eventually(t, "it is offered again", func() bool { return service("node1", "node2") })
	eventually(t, "it answers", func() bool {
		return h.do("sp", "surveyor", "--agent", "node1", "--dial", "health", "-D", "well?").out == "two is well\n"
	})
	r2.signal(syscall.SIGTERM)
	r2.wantExit(0)
	eventually(t, "the offer is withdrawn", func() bool { return !service("node2", "node2") })
	h.must("leave", "--agent", "node2")
	two.wait()
}

func TestSPLimits(t *testing.T) {
	h := newHost(t)
	big := filepath.Join(h.dir, "big")
	if err := os.WriteFile(big, bytes.Repeat([]byte("x"), 1<<20+1), 0o600); err != nil {
		t.Fatal(err)
	}
	h.fails(9, []string{"exceeds the limit of 1048576 bytes", "NOT DELIVERED"}, "sp", "surveyor", "-L", "1", "--file", big)
	h.fails(9, []string{"exceeds the limit of 10 bytes"}, "sp", "surveyor", "-L", "1", "-D", "12345678901", "-Z", "10")

	pull := h.start("", "sp", "pull", "--listen", h.ipc("p"), "--count", "1", "--raw", "-Z", "2000000")
	h.start("", "sp", "push", "--dial", pull.awaitURL(), "-F", big, "-Z", "0")
	pull.wantExit(0)
	if n := len(pull.out.String()); n != 1<<20+1 {
		t.Errorf("got %d bytes, want 1048577", n)
	}
	// A peer that sends an oversized message is disconnected with a log message.
	pull = h.start("", "sp", "pull", "--listen", "tcp://127.0.0.1:0")
	h.start("", "sp", "push", "--dial", pull.awaitURL(), "-F", big, "-Z", "0")
	pull.awaitStderr("1048577 bytes, the limit is 1048576 bytes")
}

// A push may start before its peer, and exits only after it has delivered its messages.
func TestSPPush(t *testing.T) {
	h := newHost(t)
	push := h.start("a\n\nb c\nd", "sp", "push", "-x", "a")
	push.awaitStderr("waiting for 1 peer")
	if got := h.must("sp", "pull", "-X", "a", "--count", "4"); got != "a\n\nb c\nd\n" {
		t.Errorf("pull printed %q, want all 4 lines", got)
	}
	push.wantExit(0)
	push.awaitStderr("sent 4 messages, 5 bytes")
}

func TestSPPushTooLong(t *testing.T) {
	h := newHost(t)
	pull := h.start("", "sp", "pull", "--listen", "tcp://127.0.0.1:0", "--count", "1")
	r := h.feed("0123456789\n01234567890\n", "sp", "push", "--dial", pull.awaitURL(), "-Z", "10")
	h.check(r, 9, []string{"a line of standard input exceeds the limit of 10 bytes"}, "sp", "push")
	pull.wantExit(0)
	if got := pull.out.String(); got != "0123456789\n" {
		t.Errorf("pull printed %q, want only the first line", got)
	}
}

func TestSPPubSub(t *testing.T) {
	h := newHost(t)
	pub := h.start("gold 1\nsilver 2\nzinc 3\n", "sp", "pub", "-X", "p", "--peers", "2")
	all := h.start("", "sp", "sub", "--dial", pub.awaitURL())
	some := h.start("", "sp", "sub", "--dial", pub.awaitURL(), "--subscribe", "gold", "--subscribe", "zi")
	pub.wantExit(0)
	all.awaitStdout("gold 1\nsilver 2\nzinc 3\n")
	some.awaitStdout("gold 1\nzinc 3\n")
}

func TestSPPubWaitsForTheSlowestSubscriber(t *testing.T) {
	testwait.LongOnly(t) // a busy machine stalls the subscriber
	h := newHost(t)
	big := filepath.Join(h.dir, "big")
	if err := os.WriteFile(big, bytes.Repeat([]byte("x"), 500_000), 0o600); err != nil {
		t.Fatal(err)
	}
	sub := h.start("", "sp", "sub", "--listen", "tcp://127.0.0.1:0", "--count", "100", "--format", "no")
	pub := h.start("", "sp", "pub", "--dial", sub.awaitURL(), "-F", big, "--count", "100")
	pub.wantExit(0)
	sub.wantExit(0)
	if s := pub.errOut.String(); strings.Contains(s, "too slow") {
		t.Errorf("pub printed %s, want no slow subscriber", s)
	}
}

// Each bidirectional role interoperates with the role that its nngcat flag selects.
func TestSPBidirectionalRoles(t *testing.T) {
	h := newHost(t)
	for role, flag := range map[string]string{"pair": "--pair0", "peer": "--pair", "bus": "--bus0", "star": "--star"} {
		one := h.start("", "sp", role, "-X", role, "-D", "ping")
		two := h.start("pong\n", "sp", flag, "--dial", one.awaitURL())
		one.awaitStdout("pong\n")
		two.awaitStdout("ping\n")
		one.signal(syscall.SIGINT)
		one.wantExit(0)
	}
}

func TestSPByName(t *testing.T) {
	h := newHost(t)
	h.pair()
	at := func(node string, args ...string) []string {
		return append(append([]string{"sp"}, args...), "--agent", node)
	}
	// Each role finds only its matching peer, even if another role has the same name.
	push := h.start("", at("node1", "push", "--dial", "work", "-D", "job")...)
	push.awaitStderr("no node offers work")
	rep := h.start("", at("node2", "rep", "--listen", "work", "--exec", "tr a-z A-Z")...)
	rep.awaitURL()
	pull := h.start("", at("node2", "pull", "--listen", "work", "--count", "1")...)
	pull.wantExit(0)
	push.wantExit(0)
	if got := pull.out.String(); got != "job\n" {
		t.Errorf("pulled %q, want job", got)
	}
	if got := h.must(at("node1", "req", "--dial", "parley://node2/work", "-D", "hello")...); got != "HELLO\n" {
		t.Errorf("got reply %q, want HELLO", got)
	}
	if got := h.must(at("node1", "req", "--dial", "work", "-D", "hello", "--json")...); !strings.Contains(got, `"kind":"req","from":"127.0.0.1:`) || !strings.Contains(got, `"node":"node2","size":5,"body":"HELLO"`) {
		t.Errorf("got JSON reply %s, want HELLO from node2", got)
	}
	pub := h.start("", at("node2", "pub", "--listen", "prices", "-D", "gold", "-i", "0.1")...)
	pub.awaitURL()
	if got := h.must(at("node1", "sub", "--dial", "prices", "--count", "1", "--json")...); !strings.Contains(got, `"kind":"sub","from":"127.0.0.1:`) || !strings.Contains(got, `"node":"node2","size":4,"body":"gold"`) {
		t.Errorf("got JSON message %s, want gold from node2", got)
	}
	pub.signal(syscall.SIGINT)
	pub.wantExit(0)
	// A node's own plain endpoints are named after their roles.
	h.listen("node2", "--exec", "tr a-z A-Z")
	if got := h.must(at("node1", "req", "--dial", "parley://node2/rep", "-D", "node")...); got != "NODE\n" {
		t.Errorf("the node's own replier answered %q, want NODE", got)
	}
	// A bus by name.
	one := h.start("", at("node1", "bus", "--listen", "room", "--dial", "room", "--count", "1")...)
	one.awaitURL()
	two := h.start("", at("node2", "bus", "--listen", "room", "--dial", "room", "-D", "hello")...)
	one.wantExit(0)
	two.signal(syscall.SIGINT)
	two.wantExit(0)
	if one.out.String() != "hello\n" || two.out.String() != "" {
		t.Errorf("got %q and %q, want hello at the receiver only", one.out.String(), two.out.String())
	}
}

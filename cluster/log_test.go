package cluster

import (
	"bytes"
	"log"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestLogAdapter(t *testing.T) {
	for _, c := range []struct {
		line  string
		level string
		text  string
	}{
		{"[DEBUG] memberlist: Stream connection from=127.0.0.1:1", "DEBUG", `msg="Stream connection from=127.0.0.1:1"`},
		{"[INFO] memberlist: Suspect node1~0123456789abcdef has failed, no acks received", "DEBUG", `msg="Suspect node1 has failed, no acks received"`},
		{"[WARN] memberlist: Refuting a suspect message (from: node2~fedcba9876543210)", "INFO", `(from: node2)`},
		{"[WARN] memberlist: ignoring alive message for 'x': no", "DEBUG", "ignoring"},
		{"[WARN] memberlist: handler queue full, dropping message (3)", "WARN", "handler queue full"},
		{"[ERR] memberlist: Push/Pull with node1~0123456789abcdef failed: EOF", "INFO", "Push/Pull with node1 failed"},
		{"[ERR] memberlist: Decrypt packet failed: no installed keys", "WARN", "Decrypt packet failed"},
		{"[ERROR] memberlist: Failed to encrypt local state: x", "ERROR", "Failed to encrypt"},
		{"[ERR] memberlist: failed to receive and remove the stream label header: EOF from=1", "DEBUG", "label header"},
		{"[WARN] memberlist: Was able to connect to node1~0123456789abcdef over TCP but UDP probes failed, network may be misconfigured", "WARN",
			"to node1 over TCP but UDP probes failed: the two nodes have different gossip keys, or the network"},
		{"Err: Could not set the deadline: x", "WARN", "deadline"},
	} {
		var out bytes.Buffer
		a := newLogAdapter(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", "n"))
		log.New(a, "", 0).Print(c.line)
		got := out.String()
		if !strings.Contains(got, "level="+c.level+" ") || !strings.Contains(got, c.text) || !strings.Contains(got, "component=memberlist") || !strings.Contains(got, "node=n") {
			t.Errorf("line %s\ngot %s\nwant level %s and %s", c.line, got, c.level, c.text)
		}
	}
}

func TestLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{}
		a := newLogAdapter(r.logger(slog.LevelInfo))
		l := log.New(a, "", 0)
		for range 100 {
			l.Print("[ERR] memberlist: Decrypt packet failed: no installed keys from=10.0.0.9:1")
		}
		l.Print("[WARN] memberlist: handler queue full, dropping message (3)")
		if len(r.lines) != 2 {
			t.Errorf("got %d lines, want 2", len(r.lines))
		}
		time.Sleep(logInterval)
		l.Print("[ERR] memberlist: Decrypt packet failed: no installed keys from=10.0.0.9:1")
		if !r.has("suppressed=99") {
			t.Errorf("got lines %q, want one with suppressed=99", r.lines)
		}
		a.muted.Store(true)
		l.Print("[WARN] memberlist: after the end")
		if len(r.lines) != 3 {
			t.Errorf("got %d lines after muting, want 3", len(r.lines))
		}
	})
}

// A node that restarts often neither fills the log nor suppresses the lines about other nodes.
func TestMemberLogIsRateLimitedPerName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{}
		n := &Node{memberLog: ratelog.NewLimited(r.logger(slog.LevelInfo), memberLines, logInterval)}
		n.view = newView(n)
		for i := range uint64(100) {
			n.view.emitLocked(EventJoined, testRecord("mallory", i+1, i, Alive))
			n.view.emitLocked(EventLeft, testRecord("mallory", i+1, i, Left))
		}
		n.view.emitLocked(EventJoined, testRecord("b", 1, 1, Alive))
		if len(r.lines) != memberLines+1 || !r.has("member joined", "peer=b") {
			t.Errorf("got %d lines, want %d including b's join: %q", len(r.lines), memberLines+1, r.lines)
		}
		time.Sleep(logInterval)
		n.view.emitLocked(EventFailed, testRecord("mallory", 100, 100, Failed))
		if !r.has("member failed", "suppressed=190") {
			t.Errorf("got last line %q, want suppressed=190", r.lines[len(r.lines)-1])
		}
	})
}

// stalledWriter blocks the first line that contains text, until resume is closed.
type stalledWriter struct {
	recorder
	text            string
	once            sync.Once
	stalled, resume chan struct{}
}

func newStalledWriter(text string) *stalledWriter {
	return &stalledWriter{text: text, stalled: make(chan struct{}), resume: make(chan struct{})}
}

func (w *stalledWriter) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(w.text)) {
		w.once.Do(func() { close(w.stalled); <-w.resume })
	}
	return w.recorder.Write(p)
}

func TestBlockedLogWriterHoldsNoNodeLock(t *testing.T) {
	w := newStalledWriter("Config.Endpoints")
	defer close(w.resume)
	a, b := start(t, "a", func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(w, nil)) }), start(t, "b")
	must(t, b.Advertise("mail", "tcp://127.0.0.9:1"))
	join(t, b, a)
	testwait.Receive(t, "the warning", w.stalled)
	done := make(chan error, 1)
	go func() { done <- a.Advertise("mail", ":1") }() // takes the node's lock and memberlist's
	must(t, testwait.Receive(t, "Advertise", done))
}

func TestWrongKeyIsLogged(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var log recorder
		seed := start(t, "seed", withKey(testKey), withLog(&log))
		_, _ = start(t, "a", withKey("fedcba9876543210")).Join(t.Context(), seed.Addr())
		time.Sleep(time.Second)
		if !log.has("a different gossip key", "parley keys list") || log.has("tls:") {
			t.Errorf("got log %q, want an explanation of the key mismatch and no TLS error", log.lines)
		}
	})
}

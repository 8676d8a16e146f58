package cluster

import (
	"bytes"
	"log"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{}
		a := mlnet.NewLogAdapter(r.logger(slog.LevelInfo), logInterval)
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
		a.Muted.Store(true)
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
		n := listing(nil)
		n.memberLog = ratelog.NewLimited(r.logger(slog.LevelInfo), memberLines, logInterval)
		for i := range uint64(100) {
			n.events.emitLocked(EventJoined, testRecord("mallory", i+1, i, Alive))
			n.events.emitLocked(EventLeft, testRecord("mallory", i+1, i, Left))
		}
		n.events.emitLocked(EventJoined, testRecord("b", 1, 1, Alive))
		if len(r.lines) != memberLines+1 || !r.has("member joined", "peer=b") {
			t.Errorf("got %d lines, want %d including b's join: %q", len(r.lines), memberLines+1, r.lines)
		}
		time.Sleep(logInterval)
		n.events.emitLocked(EventFailed, testRecord("mallory", 100, 100, Failed))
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

//go:build integration

package history_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
)

func openLog(t *testing.T, dir, process string) (*history.Log, string) {
	t.Helper()
	path := filepath.Join(dir, process)
	l, err := history.OpenLog(path, process)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l, path
}

// Load merges the logs of several processes. One process is killed while it has a call and a handler in progress, and
// its node then restarts in a new process.
func TestLoad(t *testing.T) {
	dir := t.TempDir()
	one, onePath := openLog(t, dir, "one")
	two, twoPath := openLog(t, dir, "two")
	three, threePath := openLog(t, dir, "three")
	node1, node2 := one.Node("node1", 1), two.Node("node2", 1)
	a := one.Sender(history.SenderConfig{Name: "a", From: "node1", To: "node2", Kind: history.Send})
	b := two.Sender(history.SenderConfig{Name: "b", From: "node2", To: "node1", Kind: history.Send})
	m := a.Next(0, 0)
	node2.Handled(m.Append(nil))
	a.Return(m, history.Return{Outcome: history.OK})
	m = b.Next(0, 0)
	node1.Handled(m.Append(nil))
	m = a.Next(0, 0)
	node2.Handle(m.Append(nil))
	node1.Sees("node1", "node2")
	one.Killed("two") // its call and its handler never return
	a.Return(m, history.Return{Outcome: history.Unknown})
	node2 = three.Node("node2", 2)
	m = a.Next(0, 0)
	node2.Handled(m.Append(nil))
	a.Return(m, history.Return{Outcome: history.OK})
	for _, l := range []*history.Log{one, two, three} {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}
	h, err := history.Load(history.Bounds{}, onePath, twoPath, threePath)
	if err != nil {
		t.Fatal(err)
	}
	report := h.Verify(t, history.Floor{})
	want := history.Tally{Sent: 4, OK: 2, Unknown: 1, Handled: 4}
	if report.Tally != want {
		t.Errorf("got tally %v, want %v", report.Tally, want)
	}
	if _, err := history.OpenLog(onePath, "one"); err == nil {
		t.Error("OpenLog of an existing file succeeded, want an error")
	}
}

// Senders with the same name in two processes would be indistinguishable, so the checker reports them.
func TestLoadDuplicateSenderName(t *testing.T) {
	dir := t.TempDir()
	one, onePath := openLog(t, dir, "one")
	two, twoPath := openLog(t, dir, "two")
	one.Sender(history.SenderConfig{Name: "a"})
	two.Sender(history.SenderConfig{Name: "a"})
	h, err := history.Load(history.Bounds{}, onePath, twoPath)
	if err != nil {
		t.Fatal(err)
	}
	if v := h.Check().Violations(); len(v) != 1 || !strings.Contains(v[0], "the same ID") {
		t.Errorf("got violations %q, want one about the duplicate ID", v)
	}
}

// Load tolerates a truncated last line, which a killed process can leave behind. Any other damage is an error.
func TestLoadDamaged(t *testing.T) {
	dir := t.TempDir()
	l, path := openLog(t, dir, "p")
	s := l.Sender(history.SenderConfig{Name: "s"})
	for range 3 {
		s.Returned(s.Next(0, 0).Seq, history.Unknown)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	lines := bytes.SplitAfter(text, []byte("\n")) // seven lines, followed by an empty element
	tests := []struct {
		name string
		text []byte
		want string // a substring of the error, or empty if Load succeeds
		sent int
	}{
		{"intact", text, "", 3},
		{"empty", nil, "", 0},
		{"truncated at the end", text[:len(text)-5], "", 3},
		{"truncated at the start of the last line", text[:len(text)-len(lines[6])+1], "", 3},
		{"without its last line", bytes.Join(lines[:6], nil), "", 3},
		{"one line is missing", bytes.Join(append(append([][]byte{}, lines[:2]...), lines[3:]...), nil), "line 3: event 4", 0},
		{"one line twice", bytes.Join([][]byte{lines[0], lines[1], lines[1]}, nil), "line 3: event 2", 0},
		{"line that is not an event", append(append([]byte{}, text...), "and so on\n"...), "line 8", 0},
	}
	for i, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(dir, string(rune('a'+i)))
			if err := os.WriteFile(path, tt.text, 0o600); err != nil {
				t.Fatal(err)
			}
			h, err := history.Load(history.Bounds{}, path)
			switch {
			case tt.want == "" && err != nil:
				t.Error(err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("got error %v, want %q", err, tt.want)
			case err == nil && h.Tally().Sent != tt.sent:
				t.Errorf("got tally %v, want %d sent", h.Tally(), tt.sent)
			}
		})
	}
	if _, err := history.Load(history.Bounds{}, filepath.Join(dir, "nowhere")); err == nil {
		t.Error("Load of a missing file succeeded, want an error")
	}
}

// Close reports an error if an event could not be written.
func TestCloseReportsWriteError(t *testing.T) {
	l, path := openLog(t, t.TempDir(), "p")
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l.Node("n", 1)
	if err := l.Close(); err == nil {
		t.Error("Close returned nil although an event was lost, want an error")
	}
	if text, err := os.ReadFile(path); err != nil || len(text) > 0 {
		t.Errorf("the file contains %q, %v; want it empty", text, err)
	}
}

// No event is lost when several goroutines record concurrently.
func TestConcurrentRecording(t *testing.T) {
	l, path := openLog(t, t.TempDir(), "p")
	h := history.New(history.Bounds{Late: time.Minute})
	for _, r := range []*history.Recorder{h.Recorder, l.Recorder} {
		n := r.Node("n", 1)
		s := r.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Request})
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for range 100 {
					m := s.Next(0, 0)
					in, run, _ := n.Handle(m.Append(nil))
					run.Done(nil)
					s.Return(m, history.Return{Outcome: history.OK, Reply: in.Reply("n", 0).Append(nil), Ended: time.Now()})
				}
			})
		}
		wg.Wait()
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	loaded, err := history.Load(history.Bounds{Late: time.Minute}, path)
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range []*history.History{h, loaded} {
		h.Verify(t, history.Floor{Handled: 800, OK: 800, Checked: map[history.Promise]int{history.Reply: 800, history.Late: 800}})
	}
}

func BenchmarkHistory(b *testing.B) {
	h := history.New(history.Bounds{})
	benchmark(b, h.Recorder)
}

func BenchmarkLog(b *testing.B) {
	l, err := history.OpenLog(filepath.Join(b.TempDir(), "p"), "p")
	if err != nil {
		b.Fatal(err)
	}
	benchmark(b, l.Recorder)
	if err := l.Close(); err != nil {
		b.Fatal(err)
	}
}

// benchmark records one message for each iteration.
func benchmark(b *testing.B, r *history.Recorder) {
	n := r.Node("n", 1)
	s := r.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Send})
	var buf []byte
	b.ReportAllocs()
	for b.Loop() {
		m := s.Next(0, 0)
		buf = m.Append(buf[:0])
		n.Handled(buf)
		s.Returned(m.Seq, history.OK)
	}
}

// pipe returns an OS pipe. Unlike io.Pipe it is buffered, so a few lines can be written before they are read.
func pipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r, w
}

// Follow checks events as they arrive through pipes and discards finished messages. It still detects a duplicate of a
// discarded message.
func TestFollow(t *testing.T) {
	const messages = 15_000
	one, oneEnd := pipe(t)
	two, twoEnd := pipe(t)
	a, b := history.NewLog(oneEnd, "one"), history.NewLog(twoEnd, "two")
	var wg sync.WaitGroup
	wg.Go(func() {
		defer a.Close()
		defer b.Close()
		n := b.Node("n", 1)
		s := a.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Send})
		var twice []byte
		for i := range messages {
			m := s.Next(0, 0)
			body := m.Append(nil)
			n.Handled(body)
			s.Return(m, history.Return{Outcome: history.OK})
			if i == 100 {
				twice = body
			}
		}
		n.Handled(twice)
	})
	h, err := history.Follow(history.Bounds{}, one, two)
	if err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	report := h.Check()
	if v := report.Violations(); len(v) != 1 || !strings.Contains(v[0], "message 101 of s was handled by n#1") || !strings.Contains(v[0], "after it was settled") {
		t.Errorf("got violations %q, want one for the duplicate of message 101", v)
	}
	if short := report.Short(history.Floor{Handled: messages, OK: messages, Checked: map[history.Promise]int{history.Answered: messages}}); short != nil {
		t.Errorf("the run is below the floor: %q", short)
	}
}

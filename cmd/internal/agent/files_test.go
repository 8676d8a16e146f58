package agent

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// Parts that nobody goes on with are removed when the agent starts and when another file
// comes; whatever else is there stays.
func TestOldParts(t *testing.T) {
	dir := t.TempDir()
	make := func(name string, age time.Duration) {
		t.Helper()
		path, then := filepath.Join(dir, name), time.Now().Add(-age)
		if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, then, then); err != nil {
			t.Fatal(err)
		}
	}
	is := func(want ...string) {
		t.Helper()
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range entries {
			got = append(got, e.Name())
		}
		if !slices.Equal(got, want) {
			t.Errorf("there are %q, want %q", got, want)
		}
	}
	const ancient, old, recent = ".a.0123456789abcdef.part", ".b.0123456789abcdef.part", ".c.0123456789abcdef.part"
	make(ancient, partAge+time.Hour)
	make(recent, partAge-time.Hour)
	make(".theirs.part", 2*partAge)
	make("file", 2*partAge)
	f, err := newFiles(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	is(recent, ".theirs.part", "file")

	make(ancient, partAge+time.Hour)
	make(old, partAge+time.Hour)
	release, err := f.claim(t.Context(), func(error) {}, filepath.Join(dir, old))
	if err != nil {
		t.Fatal(err)
	}
	f.sweep()
	is(ancient, old, recent, ".theirs.part", "file") // it was looked for just now
	f.swept = time.Now().Add(-2 * sweepWait)
	f.sweep()
	is(old, recent, ".theirs.part", "file")
	release()
	f.sweepNow(partAge)
	is(recent, ".theirs.part", "file")
}

// What has arrived is kept for the next attempt, also when this one ended before it had
// been read again.
func TestPartIsKept(t *testing.T) {
	dir := t.TempDir()
	f, err := newFiles(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, size := range []int64{partLeast - 1, partLeast} {
		part := filepath.Join(dir, "part")
		if err := os.WriteFile(part, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		w, err := os.OpenFile(part, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		f.discard(w, part, context.Canceled)
		if _, err := os.Stat(part); (err == nil) != (size >= partLeast) {
			t.Errorf("of %d bytes: %v", size, err)
		}
	}
}

func TestFileIsFoundAgainAndKeepsItsMode(t *testing.T) {
	dir := t.TempDir()
	f, err := newFiles(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	a, b := strings.Repeat("a", partLeast), strings.Repeat("b", partLeast)
	sum := func(s string) string { h := sha256.Sum256([]byte(s)); return string(h[:]) }
	for _, step := range []struct {
		name, peer, sent, want string
		compare                bool
		mode, wantMode         os.FileMode
	}{
		{"new", "node1", a + sum(a), a, true, 0o644, 0o644},
		{"answer lost", "node1", sum(a) + sum(a), a, true, 0o440, 0o440},
		{"same size and time, other contents", "node1", sum(b) + b + sum(b), b, true, os.ModeSetuid | 0o777, 0o775},
		{"older sender", "node1", b + sum(b), b, false, 0, 0o600},
		{"no comparison for another node", "node2", b + sum(b), b, true, 0, 0o600},
	} {
		var in bytes.Buffer
		_ = api.WriteLine(&in, api.File{Name: "f", Size: partLeast, Mode: step.mode, CanCompare: step.compare})
		in.WriteString(step.sent)
		if err := f.serve(t.Context(), func(error) {}, step.peer, bufio.NewReader(&in), io.Discard); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		path := filepath.Join(dir, "f")
		if got, err := os.ReadFile(path); string(got) != step.want {
			t.Fatalf("%s: %.8q, %v", step.name, got, err)
		}
		if info, _ := os.Stat(path); info.Mode() != step.wantMode && runtime.GOOS != "windows" {
			t.Errorf("%s: mode %v, want %v", step.name, info.Mode(), step.wantMode)
		}
	}
}

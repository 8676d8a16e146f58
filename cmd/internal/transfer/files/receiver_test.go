package files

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
)

// Expired partial files are removed at startup and before a transfer. Other files are kept.
func TestExpiredPartialFilesAreRemoved(t *testing.T) {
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
			t.Errorf("got the files %q, want %q", got, want)
		}
	}
	const ancient, old, recent = ".a.0123456789abcdef.part", ".b.0123456789abcdef.part", ".c.0123456789abcdef.part"
	make(ancient, partRetention+time.Hour)
	make(recent, partRetention-time.Hour)
	make(".theirs.part", 2*partRetention)
	make("file", 2*partRetention)
	r, err := NewReceiver(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	is(recent, ".theirs.part", "file")

	make(ancient, partRetention+time.Hour)
	make(old, partRetention+time.Hour)
	release, err := r.claim(t.Context(), func(error) {}, filepath.Join(dir, old))
	if err != nil {
		t.Fatal(err)
	}
	r.sweep()
	is(ancient, old, recent, ".theirs.part", "file") // the last sweep was just now
	r.swept = time.Now().Add(-2 * sweepInterval)
	r.sweep()
	is(old, recent, ".theirs.part", "file")
	release()
	r.sweepNow(partRetention)
	is(recent, ".theirs.part", "file")
}

// The file's size decides, even if the attempt ended before it had hashed the existing bytes.
func TestOnlyLargePartialFilesAreKept(t *testing.T) {
	dir := t.TempDir()
	r, err := NewReceiver(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, size := range []int64{minPartSize - 1, minPartSize} {
		part := filepath.Join(dir, "part")
		if err := os.WriteFile(part, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		w, err := os.OpenFile(part, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		r.discard(w, part, context.Canceled)
		if _, err := os.Stat(part); (err == nil) != (size >= minPartSize) {
			t.Errorf("a partial file of %d bytes: got %v, want it kept only from minPartSize", size, err)
		}
	}
}

func TestRepeatedTransferReusesTheFileAndSetsItsMode(t *testing.T) {
	dir := t.TempDir()
	r, err := NewReceiver(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	a, b := strings.Repeat("a", minPartSize), strings.Repeat("b", minPartSize)
	sum := func(s string) string { h := sha256.Sum256([]byte(s)); return string(h[:]) }
	for _, step := range []struct {
		name, peer, sent, want string
		mode, wantMode         os.FileMode
	}{
		{"new", "node1", a + sum(a), a, 0o644, 0o644},
		{"answer lost", "node1", sum(a) + sum(a), a, 0o440, 0o440},
		{"same size and time, other contents", "node1", sum(b) + b + sum(b), b, os.ModeSetuid | 0o777, 0o775},
		{"no comparison for another node", "node2", b + sum(b), b, 0, 0o600},
	} {
		var in bytes.Buffer
		_ = WriteLine(&in, Header{Name: "f", Size: minPartSize, Mode: step.mode})
		in.WriteString(step.sent)
		if err := r.serve(t.Context(), func(error) {}, step.peer, bufio.NewReader(&in), io.Discard); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		path := filepath.Join(dir, "f")
		if got, err := os.ReadFile(path); string(got) != step.want {
			t.Fatalf("%s: got %.8q, %v; want %.8q", step.name, got, err, step.want)
		}
		if info, _ := os.Stat(path); info.Mode() != step.wantMode && runtime.GOOS != "windows" {
			t.Errorf("%s: mode %v, want %v", step.name, info.Mode(), step.wantMode)
		}
	}
}

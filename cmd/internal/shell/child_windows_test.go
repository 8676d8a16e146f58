package shell

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testwait"
)

func TestShellKeepsQuotes(t *testing.T) {
	script := filepath.Join(t.TempDir(), "my handler.bat")
	if err := os.WriteFile(script, []byte("@echo got %1\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{`echo "a b"`: `"a b"`, `"` + script + `" "c d"`: `got "c d"`} {
		var out strings.Builder
		cmd := Command(t.Context(), line)
		cmd.Stdout = &out
		if err := Run(cmd); err != nil || strings.TrimSpace(out.String()) != want {
			t.Errorf("%s prints %q, %v; want %q", line, &out, err, want)
		}
	}
}

// The pipe ends only when the program that cmd.exe started has ended too.
func TestCancelEndsTheWholeCommand(t *testing.T) {
	out, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	in, never, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer never.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cmd := Command(ctx, `cmd /C "echo started& pause"`)
	cmd.Stdin, cmd.Stdout = in, w
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		bufio.NewScanner(out).Scan()
		cancel()
		_, _ = io.Copy(io.Discard, out)
	}()
	if Run(cmd) == nil {
		t.Error("the command ended by itself")
	}
	w.Close()
	select {
	case <-ended:
	case <-time.After(testwait.Limit):
		t.Error("the program that the command started runs on")
	}
}

package shell

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestShellKeepsQuotes(t *testing.T) {
	script := filepath.Join(t.TempDir(), "my handler.bat")
	if err := os.WriteFile(script, []byte("@echo got %1\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{`echo "a b"`: `"a b"`, `"` + script + `" "c d"`: `got "c d"`} {
		var out strings.Builder
		if err := (Command{Line: line, Stdout: &out}).Run(t.Context()); err != nil || strings.TrimSpace(out.String()) != want {
			t.Errorf("%s prints %q, %v; want %q", line, &out, err, want)
		}
	}
}

// The pipe breaks only when the program that cmd.exe started has ended too.
func TestCancelEndsTheWholeCommand(t *testing.T) {
	in, feed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer feed.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	started := writerFunc(func([]byte) { cancel() })
	err = Command{Line: `cmd /C "echo started& findstr never"`, Stdin: in, Stdout: started}.Run(ctx)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
	in.Close()
	testwait.For(t, "the program ends", func() bool {
		_, err := feed.WriteString("x\r\n")
		return err != nil
	})
}

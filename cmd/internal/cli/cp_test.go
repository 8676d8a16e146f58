package cli

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/server"
	"github.com/parley-mesh/parley/cmd/internal/socket"
)

// copyBy runs parley cp at an agent, of a file with these contents.
func copyBy(t *testing.T, a server.Backend, contents string, flags ...string) (code int, errOut string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "cp") // short enough for a socket
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	socket, err := socket.Listen(filepath.Join(dir, "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	server := server.Serve(socket, a, slog.New(slog.DiscardHandler))
	defer server.Close()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, []byte(contents), 0o600); err != nil {
		t.Fatal(err)
	}
	var out, said bytes.Buffer
	args := append([]string{"parley", "cp", "--socket", socket.Path, "--timeout", "1m"}, flags...)
	code = Run(t.Context(), append(args, file, "b:"), Streams{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &said})
	return code, said.String()
}

var errAway = api.NewFault(api.CodeNodeFailed, "", "b has failed; start it again", nil)

// joinedAgent is an agent that has joined, and can do nothing else.
type joinedAgent struct{ server.Backend }

func (joinedAgent) AwaitJoin(context.Context) error { return nil }
func (joinedAgent) CheckJoined() error              { return nil }

// deserted is an agent whose peer takes a stream and goes away for good.
type deserted struct {
	joinedAgent
	pipes atomic.Int32
}

func (a *deserted) Pipe(_ context.Context, _ api.Target, _ time.Duration, _ io.ReadCloser, _ io.Writer, begun func(string)) error {
	if a.pipes.Add(1) == 1 {
		begun("b")
	}
	return errAway
}

// A node that does not come back is waited for as long as --retry says, and that is said once.
func TestCopyGivesUp(t *testing.T) {
	t.Parallel()
	a, start := &deserted{}, time.Now()
	code, said := copyBy(t, a, "x", "--retry", "1s")
	want := "b has failed; trying again\nparley: b has failed; start it again\n"
	if a.pipes.Load() == 1 { // a slow machine used up the time in one attempt
		_, want, _ = strings.Cut(want, "\n")
	}
	if code != 4 || said != want || time.Since(start) < time.Second {
		t.Errorf("exit code %d after %d attempts: %s", code, a.pipes.Load(), said)
	}
}

// interrupted is an agent whose peer goes away once, in the middle of a file, after some time.
type interrupted struct {
	joinedAgent
	after time.Duration
	got   []byte
}

func (a *interrupted) Pipe(_ context.Context, _ api.Target, _ time.Duration, in io.ReadCloser, out io.Writer, begun func(string)) error {
	begun("b")
	r := bufio.NewReader(in)
	var file api.File
	if err := api.ReadLine(r, &file); err != nil {
		return err
	}
	first := len(a.got) == 0
	if err := api.WriteLine(out, api.FileOffset{Offset: int64(len(a.got))}); err != nil {
		return err
	}
	rest := file.Size - int64(len(a.got))
	if first {
		rest /= 2
	}
	b, err := io.ReadAll(io.LimitReader(r, rest))
	a.got = append(a.got, b...)
	if err != nil {
		return err
	}
	if first {
		time.Sleep(a.after)
		return errAway
	}
	sum := make([]byte, sha256.Size)
	if _, err := io.ReadFull(r, sum); err != nil {
		return err
	}
	return api.WriteLine(out, api.FileDone{SHA256: hex.EncodeToString(sum)})
}

// The time of --retry begins when the node goes away, not with the copy.
func TestCopyIsInterruptedLate(t *testing.T) {
	t.Parallel()
	const retry = time.Second
	a := &interrupted{after: retry + 1}
	contents := strings.Repeat("0123456789", 1000)
	if code, said := copyBy(t, a, contents, "--retry", retry.String()); code != 0 || string(a.got) != contents {
		t.Errorf("exit code %d, and %d bytes of %d are there: %s", code, len(a.got), len(contents), said)
	}
}

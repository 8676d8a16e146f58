package server

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
)

// TestOtherUserHelperProcess runs as the child process of TestOtherUsersAreRefused.
func TestOtherUserHelperProcess(t *testing.T) {
	path := os.Getenv("PARLEY_CHILD_CALL")
	if path == "" {
		return // not started as the helper process
	}
	conn, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "GET "+api.PathInfo+" HTTP/1.0\r\n\r\n") // the agent may already have closed the connection
	answer, _ := io.ReadAll(conn)
	t.Logf("answer: %q", answer)
}

// Another user is refused even if the file modes of the socket and its directory allow access.
func TestOtherUsersAreRefused(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to switch users")
	}
	dir, err := os.MkdirTemp("", "pc")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	s, err := socket.Listen(filepath.Join(dir, "node1.sock"))
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	srv := Serve(s, &apitest.Scripted{}, slog.New(slog.NewTextHandler(&log, nil)))
	program := filepath.Join(dir, "program") // a copy that the other user can execute
	b, err := os.ReadFile(os.Args[0])
	if err == nil {
		err = os.WriteFile(program, b, 0o755)
	}
	for path, mode := range map[string]os.FileMode{dir: 0o755, s.Path: 0o666} {
		if err == nil {
			err = os.Chmod(path, mode)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	answer := func(user uint32) string {
		cmd := exec.Command(program, "-test.run=^TestOtherUserHelperProcess$", "-test.v")
		cmd.Env, cmd.Dir = append(os.Environ(), "PARLEY_CHILD_CALL="+s.Path), dir
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("user %d: %v\n%s", user, err, out)
		}
		_, after, _ := strings.Cut(string(out), "answer: ")
		return after
	}
	if got := answer(0); !strings.HasPrefix(got, `"HTTP/1.0 200`) {
		t.Errorf("the agent's user got %s, want status 200", got)
	}
	if got := answer(65534); !strings.HasPrefix(got, `""`) {
		t.Errorf("another user got %s, want no response", got)
	}
	if err := srv.Close(); err != nil {
		t.Error(err)
	}
	if !strings.Contains(log.String(), "uid=65534") {
		t.Errorf("the log lacks uid=65534: %s", &log)
	}
}

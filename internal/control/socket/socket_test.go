package socket

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

func TestSocketModes(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no modes")
	}
	path := filepath.Join(sockettest.ShortDir(t), "new", "n.sock")
	s, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for file, want := range map[string]os.FileMode{path: 0o600, filepath.Dir(path): 0o700} {
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has mode %#o, want %#o", file, got, want)
		}
	}
}

func TestLiveSocketIsReported(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "n.sock")
	s, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	var live *LiveError
	if _, err := Listen(path); !errors.As(err, &live) || live.Path != path {
		t.Errorf("a second Listen: got %v, want a LiveError", err)
	}
	if !Live(path) {
		t.Error("the first socket no longer responds")
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Errorf("closing twice: %v", err)
	}
	for _, left := range []string{path, path + ".lock"} {
		if _, err := os.Lstat(left); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s was left behind: %v", left, err)
		}
	}
	s, err = Listen(path)
	if err != nil {
		t.Fatalf("after the first one ended: %v", err)
	}
	s.Close()
}

// A killed process leaves its socket and lock files behind.
func TestStaleSocketIsTakenOver(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "n.sock")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	l.Close()
	if err := os.WriteFile(path+".lock", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Lstat(path); err != nil {
		t.Fatal("the test left no stale socket", err)
	}
	s, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if !Live(path) {
		t.Error("the socket does not respond after the takeover")
	}
}

func TestOtherProgramsSocketIsLeftAlone(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "n.sock")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var live *LiveError
	if _, err := Listen(path); !errors.As(err, &live) {
		t.Errorf("got %v, want a LiveError", err)
	}
	if !Live(path) {
		t.Error("the other program's socket no longer responds")
	}
}

func TestOtherFileIsLeftAlone(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "n.sock")
	if err := os.WriteFile(path, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(path); err == nil || !strings.Contains(err.Error(), "not a socket") {
		t.Errorf("got %v, want an error that says it is not a socket", err)
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "precious" {
		t.Errorf("got the file %q, %v; want it unchanged", b, err)
	}
}

func TestOnlyOneListenerTakesOverAStaleSocket(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "n.sock")
	for range 20 {
		l, err := net.Listen("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		l.(*net.UnixListener).SetUnlinkOnClose(false)
		l.Close()

		var (
			mu   sync.Mutex
			wins []*Socket
			wg   sync.WaitGroup
		)
		for range 8 {
			wg.Go(func() {
				s, err := Listen(path)
				var live *LiveError
				mu.Lock()
				defer mu.Unlock()
				switch {
				case err == nil:
					wins = append(wins, s)
				case !errors.As(err, &live):
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if len(wins) != 1 {
			t.Fatalf("got %d winners, want 1", len(wins))
		}
		if !Live(path) {
			t.Fatal("the winner's socket does not answer")
		}
		wins[0].Close()
	}
}

func TestPathTooLong(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), strings.Repeat("x", 120)+".sock")
	_, err := Listen(path)
	if err == nil || !strings.Contains(err.Error(), "shorter") {
		t.Errorf("Listen: got %v, want advice to use a shorter path", err)
	}
	if _, err := Choose(path, ""); err == nil || !strings.Contains(err.Error(), "shorter") {
		t.Errorf("Choose: got %v, want advice to use a shorter path", err)
	}
}

func TestURLIsRejected(t *testing.T) {
	t.Chdir(sockettest.ShortDir(t))
	const remote = "reaches only a local agent"
	for url, want := range map[string]string{
		"http://host:1234":                       remote,
		"HTTPS://user:secret@host":               remote,
		"ws://host/v1/ws?ticket=secret":          remote,
		"wss://host/" + strings.Repeat("x", 200): remote,
		"tcp://host:1234":                        remote,
		"unix:///run/parley/a.sock":              `remove "unix://"`,
	} {
		_, chooseErr := Choose(url, "")
		_, listenErr := Listen(url)
		for _, err := range []error{chooseErr, listenErr, CheckPath(url)} {
			f, ok := errors.AsType[*api.Fault](err)
			if !ok || f.Code != api.CodeUsage || !strings.Contains(f.Error(), want) || strings.Contains(f.Error(), "secret") {
				t.Errorf("%s: got %v, want a usage error with %q", url, err, want)
			}
		}
	}
	if _, err := Choose("/odd/http://a.sock", ""); err != nil {
		t.Errorf("a path that contains a scheme: %v", err)
	}
}

func TestUnsafeDirectoryIsRefused(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no modes")
	}
	base := fakeMachine(t)
	t.Setenv("XDG_RUNTIME_DIR", base)
	dir := Dir()
	if dir != filepath.Join(base, "parley") {
		t.Fatalf("Dir() = %s, want it under XDG_RUNTIME_DIR", dir)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(PathIn(dir, "n")); err == nil || !strings.Contains(err.Error(), "is writable by other users") {
		t.Errorf("Listen in a world-writable directory: got %v, want a refusal", err)
	}
	if _, err := Choose("", ""); err == nil || !strings.Contains(err.Error(), "is writable by other users") {
		t.Errorf("Choose in a world-writable directory: got %v, want a refusal", err)
	}
	if os.Getuid() == 0 {
		if err := os.Chmod(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(dir, 12345, -1); err != nil {
			t.Fatal(err)
		}
		if _, err := Listen(PathIn(dir, "n")); err == nil || !strings.Contains(err.Error(), "belongs to user 12345") {
			t.Errorf("Listen in another user's directory: got %v, want a refusal", err)
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkDir(dir); err == nil {
		t.Error("a file was accepted as the directory")
	}
}

func TestDirWithoutRuntimeDir(t *testing.T) {
	fakeMachine(t)
	for _, xdg := range []string{"", "relative", filepath.Join(sockettest.ShortDir(t), "absent")} {
		t.Setenv("XDG_RUNTIME_DIR", xdg)
		if got := Dir(); filepath.Dir(got) != filepath.Clean(os.TempDir()) || !strings.HasPrefix(filepath.Base(got), "parley-") {
			t.Errorf("with XDG_RUNTIME_DIR=%q: Dir() = %s, want a temporary directory", xdg, got)
		}
	}
}

func TestChoose(t *testing.T) {
	t.Setenv("XDG_RUNTIME_DIR", fakeMachine(t))
	code := func(path, agent string) api.Code {
		got, err := Choose(path, agent)
		if f, ok := errors.AsType[*api.Fault](err); ok {
			return f.Code
		}
		return api.Code(filepath.Base(got))
	}
	expect := func(path, agent string, want api.Code) {
		t.Helper()
		if got := code(path, agent); got != want {
			t.Errorf("Choose(%q, %q) = %s, want %s", path, agent, got, want)
		}
	}
	expect("", "", api.CodeUnreachable)
	expect("", "n1", api.CodeUnreachable)

	one, err := Listen(PathIn(Dir(), "n1"))
	if err != nil {
		t.Fatal(err)
	}
	defer one.Close()
	// The stale socket of a killed agent is ignored.
	l, err := net.Listen("unix", PathIn(Dir(), "dead"))
	if err != nil {
		t.Fatal(err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	l.Close()
	expect("", "", "n1.sock")
	expect("", "n1", "n1.sock")
	expect("", "dead", api.CodeUnreachable)

	two, err := Listen(PathIn(Dir(), "n2"))
	if err != nil {
		t.Fatal(err)
	}
	defer two.Close()
	expect("", "", api.CodeAmbiguous)
	expect("", "n2", "n2.sock")
	expect("", "n3", api.CodeUnreachable)
	expect("/any/where.sock", "n2", "where.sock")

	_, err = Choose("", "")
	if !strings.Contains(err.Error(), "n1, n2") || !strings.Contains(err.Error(), "--agent") {
		t.Errorf("several agents: got %v, want their names and --agent", err)
	}
}

func TestTokenIsNotWrittenThroughASymlink(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, victim := filepath.Join(dir, "token"), filepath.Join(dir, "victim")
	if err := os.WriteFile(victim, []byte("untouched"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(victim, path); err != nil {
		t.Skip("no symbolic links here: ", err)
	}
	if err := writeToken(path, "secret"); err != nil {
		t.Fatal(err)
	}
	if b, _ := os.ReadFile(victim); string(b) != "untouched" {
		t.Errorf("the link's target has %q, want it untouched", b)
	}
}

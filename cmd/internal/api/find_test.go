package api

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testwait"
)

// fakeMachine moves every directory that is searched below a new one, and returns that.
func fakeMachine(t *testing.T) string {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has one directory for sockets")
	}
	t.Setenv("TMPDIR", "/tmp") // short enough for socket paths
	root := shortDir(t)
	systemRoot = root
	t.Cleanup(func() { systemRoot = "/" })
	must(t, os.Mkdir(root+"/tmp", 0o700))
	t.Setenv("TMPDIR", root+"/tmp")
	for _, name := range []string{EnvSocketDir, "XDG_RUNTIME_DIR", "SUDO_UID"} {
		t.Setenv(name, "")
	}
	return root
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func listenAt(t *testing.T, path string) *Socket {
	t.Helper()
	s, err := Listen(path)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func chooses(t *testing.T, agent, want string) {
	t.Helper()
	if got, err := Choose("", agent); got != want {
		t.Errorf("Choose(%q) = %q, %v; want %q", agent, got, err, want)
	}
}

func TestAgentOfAnotherSessionIsFound(t *testing.T) {
	root, uid := fakeMachine(t), userID()
	t.Setenv("XDG_RUNTIME_DIR", root)
	t.Setenv("TMPDIR", root+"/scratch")
	for _, dir := range []string{"run/user/" + uid + "/parley", "tmp/parley-" + uid, "scratch/parley-" + uid, "run/parley", "var/folders/a/b/T/parley-" + uid} {
		other := listenAt(t, PathIn(filepath.Join(root, dir), "other"))
		chooses(t, "", other.Path)

		own := listenAt(t, PathIn(Dir(), "own"))
		chooses(t, "", own.Path)
		chooses(t, "other", other.Path)
		own.Close()

		t.Setenv(EnvSocketDir, root+"/only")
		chooses(t, "", "")
		chooses(t, "other", "")
		t.Setenv(EnvSocketDir, "")

		must(t, os.Chmod(filepath.Dir(other.Path), 0o777))
		chooses(t, "", "")
	}
}

func TestAgentOfAnotherUserIsOnlyNamed(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to give a directory away")
	}
	root := fakeMachine(t)
	s := listenAt(t, root+"/tmp/parley-12345/a.sock")
	must(t, os.Chown(filepath.Dir(s.Path), 12345, -1))
	if _, err := Choose("", "a"); err == nil || !strings.Contains(err.Error(), s.Path) || !strings.Contains(err.Error(), "PARLEY_SOCKET") {
		t.Errorf("got %v", err)
	}
	t.Setenv("SUDO_UID", "12345")
	chooses(t, "", s.Path)
	must(t, os.Chown(filepath.Dir(s.Path), 54321, -1))
	chooses(t, "", "")

	service := listenAt(t, root+"/run/parley/b.sock")
	must(t, os.Chown(root+"/run/parley", 54321, -1))
	chooses(t, "", service.Path)
}

func TestSocketIsRestored(t *testing.T) {
	root := fakeMachine(t)
	login := root + "/run/user/" + userID()
	must(t, os.MkdirAll(login, 0o700))
	t.Setenv("XDG_RUNTIME_DIR", login)
	s := listenAt(t, PathIn(Dir(), "a"))
	must(t, s.keepToken(token))
	lim := defaultLimits()
	lim.restore = time.Millisecond
	srv := serveSocket(s, newRegistry(), slog.New(slog.DiscardHandler), lim)
	defer srv.Close()
	c := NewClient(s.Path) // a worker that runs all the time
	restoredAt := func(path string) {
		t.Helper()
		testwait.For(t, "the agent is at "+path, func() bool {
			defer c.Close()
			if missing(lockPath(path)) || s.Current() != path {
				return false
			}
			chosen, _ := Choose("", "")
			text, _ := os.ReadFile(tokenPath(path))
			_, err := c.Info(t.Context())
			return err == nil && chosen == path && string(text) == token+"\n"
		})
	}
	remove := func(path string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		must(t, os.RemoveAll(path))
	}
	for _, path := range []string{s.Path, tokenPath(s.Path), lockPath(s.Path), Dir()} {
		remove(path)
		restoredAt(s.Path)
	}
	remove(login)
	restoredAt(PathIn(tempDir(), "a"))
	must(t, os.Mkdir(login, 0o700))
	restoredAt(s.Path)

	must(t, srv.Close())
	for _, dir := range []string{Dir(), tempDir()} {
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("left in %s: %v", dir, left)
		}
	}
}

func TestFilesOfTheNextAgentStay(t *testing.T) {
	path := PathIn(fakeMachine(t)+"/sockets", "a")
	for name, vacate := range map[string]func(*Socket) error{
		"the gateway closes after the socket": (*Socket).Close,
		"the directory was removed":           func(*Socket) error { return os.RemoveAll(filepath.Dir(path)) },
	} {
		old := listenAt(t, path)
		l, err := ListenHTTP(HTTPConfig{Addr: "127.0.0.1:0", Socket: old})
		must(t, err)
		g := ServeHTTP(l, newPuppet(), slog.New(slog.DiscardHandler))
		must(t, vacate(old))
		next := listenAt(t, path)
		must(t, next.keepToken(token))
		must(t, errors.Join(g.Close(), old.Close()))
		if !Live(path) || missing(tokenPath(path)) || missing(lockPath(path)) {
			t.Errorf("%s: files of the next agent are gone", name)
		}
		next.Close()
	}
}

// "parley leave && parley agent" works while a stream delays the end of the old agent.
func TestSocketIsFreeAfterWaitGone(t *testing.T) {
	t.Parallel()
	s := listenAt(t, PathIn(shortDir(t), "a"))
	srv := Serve(s, &scripted{}, slog.New(slog.DiscardHandler))
	c := NewClient(s.Path)
	defer c.Close()
	events := c.Events(t.Context())
	var closing sync.WaitGroup
	defer closing.Wait()
	closing.Go(func() { srv.Close() })
	must(t, c.WaitGone(t.Context()))
	listenAt(t, s.Path)
	for range events {
	}
}

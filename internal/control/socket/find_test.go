package socket

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

// fakeMachine redirects all searched directories into a new root, and returns that root.
func fakeMachine(t *testing.T) string {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has one directory for sockets")
	}
	t.Setenv("TMPDIR", "/tmp") // short enough for socket paths
	root := sockettest.ShortDir(t)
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
		t.Errorf("got %v, want an error that names the socket and PARLEY_SOCKET", err)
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
	const token = "secret"
	must(t, s.KeepToken(token))
	dial := Dialer(s.Path) // created once and reused, as in a long-running worker
	restoredAt := func(path string) {
		t.Helper()
		_, err := s.Restore()
		must(t, err)
		chooses(t, "", path)
		text, _ := os.ReadFile(tokenPath(path))
		if missing(lockPath(path)) || s.Current() != path || string(text) != token+"\n" {
			t.Errorf("the socket is at %s with the token %q, want it at %s", s.Current(), text, path)
		}
		conn, err := dial(t.Context())
		must(t, err)
		conn.Close()
	}
	remove := func(path string) { must(t, os.RemoveAll(path)) }
	for _, path := range []string{s.Path, tokenPath(s.Path), lockPath(s.Path), Dir()} {
		remove(path)
		restoredAt(s.Path)
	}
	remove(login)
	restoredAt(PathIn(tempDir(), "a"))
	must(t, os.Mkdir(login, 0o700))
	restoredAt(s.Path)

	must(t, s.Close())
	for _, dir := range []string{Dir(), tempDir()} {
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("left in %s: %v", dir, left)
		}
	}
}

func TestCloseKeepsTheFilesOfTheNextAgent(t *testing.T) {
	path := PathIn(fakeMachine(t)+"/sockets", "a")
	for name, vacate := range map[string]func(*Socket) error{
		"the socket is closed twice": (*Socket).Close,
		"the directory was removed":  func(*Socket) error { return os.RemoveAll(filepath.Dir(path)) },
	} {
		old := listenAt(t, path)
		must(t, old.KeepToken("old"))
		must(t, vacate(old))
		next := listenAt(t, path)
		must(t, next.KeepToken("next"))
		must(t, old.Close())
		if !Live(path) || missing(tokenPath(path)) || missing(lockPath(path)) {
			t.Errorf("%s: files of the next agent are gone", name)
		}
		next.Close()
	}
}

func TestUserWithoutAccessToTheServiceIsToldToUseSudo(t *testing.T) {
	fakeMachine(t)
	advisesSudo := func() bool {
		_, err := Choose("", "")
		return err != nil && strings.Contains(err.Error(), "repeat the command with sudo")
	}
	if advisesSudo() {
		t.Error("sudo is advised without a service")
	}
	defer func(old func(string) bool) { isUnreadable = old }(isUnreadable)
	isUnreadable = func(dir string) bool { return dir == serviceDir() }
	if !advisesSudo() {
		t.Error("sudo is not advised although the service is running")
	}
	t.Setenv(EnvSocketDir, Dir())
	if advisesSudo() {
		t.Error("sudo is advised although the service's directory is not searched")
	}
}

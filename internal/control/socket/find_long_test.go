//go:build unix

package socket

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// On macOS, the long path of the temporary directory leaves only 38 bytes for the agent's name.
func TestLongNameGetsAShortDirectory(t *testing.T) {
	root, err := os.MkdirTemp("/tmp", "")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(root)
	defer func(old string) { systemRoot = old }(systemRoot)
	systemRoot = root
	t.Setenv(EnvSocketDir, "")
	t.Setenv("XDG_RUNTIME_DIR", "")
	t.Setenv("TMPDIR", filepath.Join(root, strings.Repeat("t", 40)))
	if path := DefaultPath("short"); filepath.Dir(path) != Dir() {
		t.Errorf("a short name is at %s, want the default directory", path)
	}
	name := strings.Repeat("n", 63)
	s, err := Listen(DefaultPath(name))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if path, err := Choose("", name); path != s.Path || err != nil {
		t.Errorf("a command finds %q, %v; want %s", path, err, s.Path)
	}
	s.Close()
	if err := os.Chmod(filepath.Dir(s.Path), 0o777); err != nil {
		t.Fatal(err)
	}
	if s, err := Listen(DefaultPath(name)); err == nil {
		s.Close()
		t.Error("a directory that others can write was accepted")
	}
}

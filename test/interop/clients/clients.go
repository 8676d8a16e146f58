// Package clients runs programs that use the Python and JavaScript clients, as installed by ".ci/clients install
// DIR". Tests that need a client are skipped unless PARLEY_TEST_CLIENTS is set to that directory.
package clients

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Language is a client and its interpreter.
type Language string

const (
	Python     Language = "python"
	JavaScript Language = "javascript"
)

// Dir returns the directory of the installation, or skips the test.
func Dir(t testing.TB) string {
	t.Helper()
	dir := os.Getenv("PARLEY_TEST_CLIENTS")
	if dir == "" {
		t.Skip(`PARLEY_TEST_CLIENTS is not set; "bash .ci/run clients_all" runs this test`)
	}
	return dir
}

// Command returns a command that runs source code, which can import the installed client.
func (l Language) Command(t testing.TB, source string, args ...string) *exec.Cmd {
	t.Helper()
	if l == Python {
		cmd := exec.Command(filepath.Join(Dir(t), "python", "bin", "python"), append([]string{"-u", "-c", source}, args...)...)
		cmd.Dir = filepath.Join(Dir(t), "python")
		return cmd
	}
	cmd := exec.Command("node", append([]string{"--input-type=module", "-e", source, "--"}, args...)...)
	cmd.Dir = filepath.Join(Dir(t), "js")
	return cmd
}

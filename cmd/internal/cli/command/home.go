package command

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/socket"
)

var needsExpansion = regexp.MustCompile(`^(~|\$\{?[A-Za-z_]|%[A-Za-z_]\w+%)`)

// ExpandHome replaces a leading ~, $HOME or ${HOME} in path with the user's home directory. It rejects ~USER and
// other leading variables, unless a file with that literal name exists.
//
// A path that exists as written is returned unchanged, because older releases created directories named "~", which
// may hold an outbox.
func ExpandHome(path string) (string, error) {
	if !needsExpansion.MatchString(path) || exists(path) {
		return path, nil
	}
	first, _, _ := strings.Cut(filepath.ToSlash(path), "/")
	if !slices.Contains([]string{"~", "$HOME", "${HOME}"}, first) {
		if !exists(first) {
			return "", fmt.Errorf("%q begins with %q, but only ~ and $HOME are expanded; use the full path, or %q for a file with that literal name", path, first, "./"+path)
		}
		return path, nil
	}
	home, err := homeDir()
	if err != nil {
		return "", fmt.Errorf("%q requires a home directory: %w; use the full path", path, err)
	}
	return filepath.Join(home, path[len(first):]), nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// homeDir returns the home directory. It falls back to the user database if HOME is not set, for example under
// cloud-init.
func homeDir() (string, error) {
	home, err := os.UserHomeDir()
	if err == nil {
		return home, nil
	}
	if u, unknown := user.Current(); unknown == nil && u.HomeDir != "" {
		return u.HomeDir, nil
	}
	return "", err
}

func (f *flag) takesPath() bool {
	return slices.Contains([]string{"FILE", "DIRECTORY", "PATH"}, f.placeholder())
}

// checkSocketDir rejects a socket directory that would need expansion, because the client libraries read the same
// variable literally.
func (c *Console) checkSocketDir() error {
	if dir := c.Getenv(socket.EnvSocketDir); needsExpansion.MatchString(dir) {
		return Usage("%s is %q, which is not expanded; use the full path", socket.EnvSocketDir, dir)
	}
	return nil
}

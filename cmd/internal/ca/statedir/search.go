package statedir

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
)

// User is the state directory of one user.
type User string

// Users returns the state directory of this user, and under sudo also the default one of the user who ran sudo.
// Other users' directories are never searched, because any of them could plant an identity there.
func Users() (all []User) {
	if dir, err := root(); err == nil {
		all = append(all, User(dir))
	}
	if !usesSystemDir() {
		return all
	}
	if account, err := user.Lookup(os.Getenv("SUDO_USER")); err == nil && account.HomeDir != "" {
		all = append(all, User(rootIn(account.HomeDir)))
	}
	return slices.Compact(all)
}

func (u User) Authority() string { return filepath.Join(string(u), authorityDir) }

// Nodes returns the user's default data directories, of all clusters. It skips directories that it cannot read.
func (u User) Nodes() (all []string) {
	for _, cluster := range subdirectories(filepath.Join(string(u), nodesDir)) {
		all = append(all, subdirectories(cluster)...)
	}
	return all
}

func subdirectories(dir string) (all []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			all = append(all, filepath.Join(dir, e.Name()))
		}
	}
	return all
}

// Package statedir defines the default directories of a CA, and of the nodes that are created by "parley init" or an
// invitation. Package cli uses them when no flag specifies a directory. None depends on the working directory.
package statedir

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Identity is the name of the identity directory within a node's data directory.
const Identity = "identity"

const (
	variable  = "XDG_STATE_HOME"
	systemDir = "/etc/parley"

	// Subdirectories of a user's state directory.
	authorityDir = "ca"
	nodesDir     = "nodes"
)

func root() (string, error) {
	if dir := os.Getenv(variable); filepath.IsAbs(dir) {
		return filepath.Join(dir, "parley"), nil
	}
	home, err := os.UserHomeDir()
	if err != nil { // for example, under cloud-init
		account, unknown := user.Current()
		if unknown != nil || account.HomeDir == "" {
			return "", fmt.Errorf("this user has no home directory, and %s is not set", variable)
		}
		home = account.HomeDir
	}
	return rootIn(home), nil
}

func rootIn(home string) string { return filepath.Join(home, ".local", "state", "parley") }

func usesSystemDir() bool { return os.Geteuid() == 0 && !filepath.IsAbs(os.Getenv(variable)) }

const SystemAuthority = systemDir + "/ca"

func Authority() (string, error) {
	if usesSystemDir() {
		return SystemAuthority, nil
	}
	dir, err := root()
	return User(dir).Authority(), err
}

func Node(cluster, name string) (string, error) {
	dir, err := root()
	return filepath.Join(dir, nodesDir, cluster, name), err
}

// OfPattern returns the data directory for a node that joins with a pattern invitation and has no name yet. which
// distinguishes several such nodes.
func OfPattern(cluster, pattern, which string) (string, error) {
	return Node(cluster, strings.ReplaceAll(pattern, "*", "+")+"+"+which) // cannot collide, because node names have no plus sign
}

// DataOf returns the default data directory that contains the given identity directory, or "".
func DataOf(identity string) string {
	identity, _ = filepath.Abs(identity) // on error, the empty path matches nothing
	data := filepath.Dir(identity)
	nodes, err := Node("", "")
	if err != nil || filepath.Base(identity) != Identity || filepath.Dir(filepath.Dir(data)) != nodes {
		return ""
	}
	return data
}

// Slot is a locked data directory. Agents on one machine that join with the same pattern each use their own.
type Slot struct {
	*filelock.Lock
	Dir    string
	Number int // starts at 1
}

const maxSlots = 1000

// TakeSlot locks the first slot that no agent is using, so that a restarted agent finds its identity and outbox
// again.
func TakeSlot(cluster, pattern string) (s Slot, err error) {
	for s.Number = 1; s.Number <= maxSlots; s.Number++ {
		if s.Dir, err = OfPattern(cluster, pattern, strconv.Itoa(s.Number)); err != nil {
			return s, err
		}
		if err := fsutil.MkdirAll(s.Dir, 0o700); err != nil {
			return s, err
		}
		if s.Lock, err = filelock.Acquire(s.Dir + ".lock"); !errors.Is(err, filelock.ErrLocked) {
			return s, err
		}
	}
	return s, fmt.Errorf("%d agents for %s are already running here", maxSlots, pattern)
}

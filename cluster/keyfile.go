package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/fsutil"
)

// An identity may be mounted read-only, and must not stop a rotation. So a node whose key file cannot be written keeps
// its keys in the data directory, or else in memory.

// keyFallback is what a running node lends its Keyring.
type keyFallback struct {
	path string // in the data directory; empty without one
	log  *slog.Logger
}

// originMark begins the comment in that copy which has the ID of the first key in the ring's own file.
const originMark = "# in place of "

// useFallback gives the ring a fallback, and takes the keys that are stored there if they are the later ones.
func (k *Keyring) useFallback(dataDir string, log *slog.Logger) {
	k.changing.Lock()
	defer k.changing.Unlock()
	if k.path == "" {
		return
	}
	k.fallback = &keyFallback{log: log}
	path := filepath.Join(dataDir, identity.FileGossipKeys)
	if dataDir == "" || isSameFile(path, k.path) {
		return
	}
	k.fallback.path = path
	if err := k.readFallbackLocked(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot use the stored gossip keys; fetching the current keys from the cluster", "file", path, "err", err)
	}
}

func isSameFile(a, b string) bool {
	first, _ := os.Stat(a)
	second, _ := os.Stat(b)
	return os.SameFile(first, second)
}

// readFallbackLocked ignores the copy if the ring's own file has a later key, or a new one that was made by hand.
// k.changing is held.
func (k *Keyring) readFallbackLocked() error {
	text, err := identity.ReadSecret(k.fallback.path)
	if err != nil {
		return err
	}
	stored, err := parseKeyring(string(text))
	if err != nil {
		return err
	}
	related := !k.Since().IsZero() || strings.Contains(string(text), originMark+k.origin)
	if related && !stored.Since().Before(k.Since()) {
		k.state.Store(stored.state.Load())
	}
	return nil
}

// storeLocked writes a state to the ring's file, or else to its fallback. k.changing is held.
func (k *Keyring) storeLocked(s *keyState) error {
	text := encodeKeyring(s.keys, s.since)
	err := fsutil.WriteFile(k.path, 0o600, text)
	if err == nil {
		k.origin = s.keys[0].ID
	}
	switch {
	case k.fallback == nil && err != nil:
		return fmt.Errorf("%s could not be written: %w", filepath.Base(k.path), err)
	case k.fallback == nil, k.fallback.path == "":
		// There is no copy to write or to remove.
	case err == nil:
		_ = os.Remove(k.fallback.path) // usually there is none
	default:
		// The ring's own file is read-only, or its disk is full.
		err = fsutil.WriteFile(k.fallback.path, 0o600, append([]byte(originMark+k.origin+"\n"), text...))
	}
	k.noteStoredLocked(err)
	return nil
}

// noteStoredLocked begins or ends the warning that the keys are on no disk. k.changing is held.
func (k *Keyring) noteStoredLocked(err error) {
	if err == nil {
		k.unstored.Store(nil)
		return
	}
	warning := identity.Warning{
		Problem: "cannot store the gossip keys, so after a restart the node uses an old key until it has asked its peers",
		Detail:  fmt.Sprintf("%v; make the identity directory writable, or give the node a data directory", err),
	}
	if k.unstored.Swap(&warning) == nil {
		k.fallback.log.Warn(warning.String())
	}
}

// warnings returns the warning of noteStoredLocked, if it still holds.
func (k *Keyring) warnings() []identity.Warning {
	warning := k.unstored.Load()
	if warning == nil {
		return nil
	}
	k.changing.Lock()
	defer k.changing.Unlock()
	if k.path == "" {
		// The keys come from the charter by now, and need no file.
		return nil
	}
	return []identity.Warning{*warning}
}

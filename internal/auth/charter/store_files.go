package charter

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Both files are secret, because they contain the gossip key.
const (
	// FileSigned holds the result of Editor.Sign, in the CA's directory. A node also reads a copy that is placed in
	// its identity directory.
	FileSigned = "charter.signed"

	// FileTrust holds the mutable part of an identity. It is in the identity directory or, if that is read-only, in
	// the data directory.
	FileTrust = "trust"
)

// Stored is the contents of FileTrust.
type Stored struct {
	Bundle
	NodeCert     []byte         `json:"pass,omitempty"`  // the node's own certificate
	Seeds        []string       `json:"seeds,omitempty"` // from the node's invitation
	Introduction *SignedCharter `json:"introduction,omitempty"`
	History      []byte         `json:"history,omitempty"` // for deltas; absent from the files of release 0.4
}

// Encode returns the contents of the file, which can also be parsed as a Bundle.
func (f Stored) Encode() []byte {
	text, _ := json.Marshal(f) // cannot fail
	return append(text, '\n')
}

// ReadStored returns the contents of FileTrust in dir, plus the recently registered certificates. A missing or
// damaged file counts as empty.
func ReadStored(dir string) (Stored, error) {
	text, err := fsutil.ReadRegular(filepath.Join(dir, FileTrust), MaxBundle)
	if errors.Is(err, fs.ErrNotExist) {
		return Stored{}, nil
	}
	var f Stored
	if err != nil || Decode(text, &f) != nil {
		return Stored{}, err
	}
	f.NodeCerts = append(f.NodeCerts, readRecent(filepath.Join(dir, FileTrust))...)
	return f, nil
}

// storeFiles persists a Store and is guarded by Store.mu. Several processes may share the files, so each process merges
// the current contents before it writes.
type storeFiles struct {
	signed   string
	paths    []string // candidate paths of FileTrust, in order of preference
	imported bool     // another process writes the files; see Import
	seen     map[string]fs.FileInfo
	unusable map[string]error
	stored   checkpoint
	unstored error
	copied   Bundle
	recent   recentCerts
}

// checkpoint summarizes the parts of the state that must be persisted: a write is due when it changes. Other nodes'
// renewals do not change it, and are saved with the next write.
type checkpoint struct {
	restrictions uint64
	secrets      int
	registered   int
	own          *NodeCert
}

func (s *storeFiles) init(dir string) {
	s.signed = filepath.Join(dir, FileSigned)
	s.paths = []string{filepath.Join(dir, FileTrust)}
	s.seen = make(map[string]fs.FileInfo)
	s.unusable = make(map[string]error)
}

func (h *Store) checkpointLocked(s *State) checkpoint {
	return checkpoint{s.restrictions, len(s.secrets), s.register.size, h.NodeCert()}
}

// UseDataDir also reads FileTrust from a data directory, and writes it there if the identity directory is read-only.
func (h *Store) UseDataDir(dir string) {
	h.change(func() {
		if path := filepath.Join(dir, FileTrust); dir != "" && !slices.Contains(h.files.paths, path) {
			h.files.paths = append(h.files.paths, path)
			h.readFilesLocked()
		}
	})
}

// TakeCopied returns and clears the updates that came from a copy of FileSigned. Other nodes may not have them yet.
func (h *Store) TakeCopied() (added Bundle) {
	h.mu.Lock()
	defer h.mu.Unlock()
	added, h.files.copied = h.files.copied, Bundle{}
	return added
}

func (h *Store) Problems() (unusable []error, unstored error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, path := range slices.Sorted(maps.Keys(h.files.unusable)) {
		unusable = append(unusable, fmt.Errorf("%s: %w", path, h.files.unusable[path]))
	}
	return unusable, h.files.unstored
}

func (h *Store) readFilesLocked() {
	for _, path := range h.files.paths {
		if h.files.hasChanged(path) {
			h.files.stored = checkpoint{}
			if complete := h.readLocked(path, fromOwnFile); complete {
				h.noteStoredLocked(path, h.State())
			}
		}
		if h.files.hasChanged(path + recentSuffix) {
			h.readRecentLocked(path)
		}
	}
	if h.files.hasChanged(h.files.signed) {
		h.readLocked(h.files.signed, fromUntrusted)
	}
}

func (h *Store) noteStoredLocked(path string, s *State) {
	h.files.stored, h.files.unstored = h.checkpointLocked(s), nil
	h.files.recent = recentCerts{base: path}
}

// hasChanged reports whether a file was created, removed or modified since the last call.
func (s *storeFiles) hasChanged(path string) bool {
	before := s.seen[path]
	now, _ := os.Stat(path) // nil after an error
	s.seen[path] = now
	if before == nil || now == nil {
		return before != now
	}
	return !os.SameFile(before, now) || !before.ModTime().Equal(now.ModTime()) || before.Size() != now.Size()
}

// readLocked merges a file, and reports whether the file is up to date with the resulting state.
func (h *Store) readLocked(path string, from provenance) (complete bool) {
	delete(h.files.unusable, path)
	text, err := fsutil.ReadRegular(path, MaxBundle)
	if errors.Is(err, fs.ErrPermission) {
		delete(h.files.seen, path) // retry next time, because hasChanged does not detect a change of owner
	}
	if err == nil {
		complete, err = h.mergeFileLocked(text, from)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.files.unusable[path] = err
	}
	return complete
}

func (h *Store) mergeFileLocked(text []byte, from provenance) (complete bool, err error) {
	var f Stored
	if err := Decode(text, &f); err != nil {
		return false, err
	}
	added, err := h.mergeLocked(f.Bundle, from)
	if from == fromUntrusted {
		h.files.copied = added
		return false, err
	}
	if len(f.Seeds) > 0 && validSeeds(f.Seeds) == nil {
		h.seeds = f.Seeds
	}
	if f.Introduction != nil {
		h.introduction = f.Introduction
	}
	s, own := h.State(), h.NodeCert()
	p, _ := ParseNodeCert(h.self.Cluster, f.NodeCert) // nil if there is none
	if p != nil && h.isOwn(p) && (own == nil || s.RenewAt(p).After(s.RenewAt(own))) {
		own = p
		h.own.Store(p)
	}
	hasOwn := own == nil || p != nil && p.until == own.until
	hasEditions := slices.EqualFunc(f.Editions, s.editions, func(a SignedCharter, b *edition) bool { return a.digest(s.cluster) == b.id })
	if stored := parseHistory(f.History); hasEditions && len(stored) > len(s.history) {
		withHistory := *s
		withHistory.history = stored
		h.state.Store(&withHistory)
	}
	return hasOwn && hasEditions && len(f.Secrets) == len(s.secrets) && len(f.NodeCerts) >= s.register.size, err
}

func (h *Store) writeIfDueLocked() {
	if h.files.imported || !h.State().Exists() || h.files.stored == h.checkpointLocked(h.State()) && !h.files.recent.hasSettled() {
		return
	}
	h.readFilesLocked() // another process may have written newer state
	h.writeLocked(h.State())
}

// writeLocked saves s, and records the result in h.files.unstored.
func (h *Store) writeLocked(s *State) {
	if h.writeRecentLocked(s) {
		return
	}
	text := Stored{Bundle: s.MissingFrom(nil), NodeCert: h.nodeCertBytes(), Seeds: h.seeds, Introduction: h.introduction, History: s.history.encode()}.Encode()
	for _, path := range h.files.paths {
		h.files.unstored = fsutil.WriteFileForOwner(path, 0o600, text)
		if h.files.unstored == nil {
			h.noteStoredLocked(path, s)
			h.files.hasChanged(path)
			delete(h.files.unusable, path)
			h.files.removeRecent(path)
			return
		}
	}
}

package charter

import (
	"bytes"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Each use of a named invitation is stored before the node gets its pass. With a large charter, FileTrust has megabytes,
// so the new entries of the register go to a small file alongside it, which contains a Bundle with only passes. They
// move to FileTrust with its next write. Release 0.4 ignores the small file, and fetches those entries from its peers.
const (
	recentSuffix = ".recent"

	// maxRecent is how many passes the small file holds.
	maxRecent = 256

	// settleTime is how long after the last enrollment the passes move to FileTrust, so that this file is normally complete.
	settleTime = time.Minute
)

// recentCerts are the entries of the register that a FileTrust lacks.
type recentCerts struct {
	base  string // the path of that file; empty if it lacks more than these passes
	certs [][]byte
	added time.Time
}

func (r *recentCerts) add(certs [][]byte) {
	if r.base == "" || len(r.certs)+len(certs) > maxRecent {
		*r = recentCerts{}
		return
	}
	r.certs, r.added = append(r.certs, certs...), time.Now()
}

func (r *recentCerts) hasSettled() bool {
	return len(r.certs) > 0 && time.Since(r.added) >= settleTime
}

// readRecent returns the passes alongside the FileTrust at path. A missing or damaged file counts as empty.
func readRecent(path string) [][]byte {
	text, _ := fsutil.ReadRegular(path+recentSuffix, 2*maxRecent*maxNodeCert)
	b, _ := ParseBundle(text)
	return b.NodeCerts
}

// readRecentLocked merges the passes alongside the FileTrust at path. If another process has dropped some of this
// one's, a write becomes due.
func (h *Store) readRecentLocked(path string) {
	certs := readRecent(path)
	_, _ = h.mergeLocked(Bundle{NodeCerts: certs}, fromOwnFile) // peers have the entries that are damaged
	if h.files.recent.base != path {
		return
	}
	isMissing := func(cert []byte) bool {
		return !slices.ContainsFunc(certs, func(stored []byte) bool { return bytes.Equal(stored, cert) })
	}
	if slices.ContainsFunc(h.files.recent.certs, isMissing) {
		h.files.stored = checkpoint{}
	} else {
		h.files.stored.registered = h.State().register.size
	}
}

// writeRecentLocked reports whether it has stored the state without writing FileTrust.
func (h *Store) writeRecentLocked() bool {
	recent, current := &h.files.recent, h.checkpointLocked()
	reached := h.files.stored
	reached.registered = current.registered
	if reached != current || len(recent.certs) == 0 || recent.hasSettled() || !h.State().charter.isLarge() {
		return false
	}
	path := recent.base + recentSuffix
	if fsutil.WriteFileForOwner(path, 0o600, Bundle{NodeCerts: recent.certs}.Encode()) != nil {
		return false
	}
	h.files.stored, h.files.unstored = current, nil
	h.files.hasChanged(path)
	return true
}

// removeRecent follows a write of the FileTrust at path.
func (s *storeFiles) removeRecent(path string) {
	path += recentSuffix
	if !s.hasChanged(path) { // otherwise another process has just added a pass
		_ = os.Remove(path) // a file that stays only repeats entries
	}
	delete(s.seen, path)
}

package charter

import (
	"bytes"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// An issuer saves each use of a named invitation before the node receives its certificate. With a large
// charter, FileTrust can be several megabytes, so new register entries go to a small file alongside it, as a Bundle of
// certificates. The next write of FileTrust includes them.
const (
	recentSuffix = ".recent"

	maxRecent = 256

	// settleTime is how long after the last enrollment a write of FileTrust becomes due, so that FileTrust is normally
	// complete. The next call to Store.change performs the write.
	settleTime = time.Minute
)

// recentCerts holds the register entries that are missing from a FileTrust.
type recentCerts struct {
	base  string // path of that FileTrust; empty if it is also missing entries that are not in certs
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

// readRecent treats a missing or damaged file as empty.
func readRecent(path string) [][]byte {
	text, _ := fsutil.ReadRegular(path+recentSuffix, 2*maxRecent*maxNodeCert)
	b, _ := ParseBundle(text)
	return b.NodeCerts
}

// readRecentLocked merges the certificates in path+recentSuffix. If another process has overwritten entries that this
// process added, a write becomes due.
func (h *Store) readRecentLocked(path string) {
	certs := readRecent(path)
	_, _ = h.mergeLocked(Bundle{NodeCerts: certs}, fromOwnFile) // damaged entries can be fetched from peers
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

func (h *Store) writeRecentLocked(s *State) bool {
	recent, current := &h.files.recent, h.checkpointLocked(s)
	reached := h.files.stored
	reached.registered = current.registered
	if reached != current || len(recent.certs) == 0 || recent.hasSettled() || !s.charter.isLarge() {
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

func (s *storeFiles) removeRecent(path string) {
	path += recentSuffix
	if !s.hasChanged(path) { // otherwise another process has just added a certificate
		_ = os.Remove(path) // a leftover file only duplicates entries
	}
	delete(s.seen, path)
}

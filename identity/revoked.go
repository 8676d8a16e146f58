package identity

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Revocations returns the number of revocations in effect, from both the file and published lists, and a
// digest of them. Nodes that reject the same names and serial numbers have the same digest. The digest is
// never empty.
func (id *Identity) Revocations() (entries int, digest string) {
	s := id.current.Load()
	return len(s.revoked.Nodes) + len(s.revoked.Serials), s.revokedDigest
}

// setPublished applies lists in addition to the "revoked" file. s must not be in use yet.
func (s *state) setPublished(lists pki.Published) {
	s.published, s.signed = lists, lists.Encode()
	s.revoked = s.listed
	for _, list := range lists {
		s.revoked = s.revoked.Union(list.Revoked)
	}
	s.revokedDigest = s.revoked.Digest()
}

// readPublished merges the revocation lists of the previous state, which may be nil, with those in the directory.
// Replacing or deleting the file never rolls a list back. A list is dropped once its CA is no longer trusted.
func (s *state) readPublished(dir string, before *state) {
	var lists pki.Published
	if before != nil {
		lists, _ = lists.With(before.signed, s.cluster, s.authorities)
	}
	path := filepath.Join(dir, pki.FilePublished)
	signed, err := fsutil.ReadRegular(path, pki.MaxPublished)
	if err == nil {
		lists, err = lists.With(signed, s.cluster, s.authorities)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) && len(lists) == 0 {
		s.warnings = append(s.warnings, Warning{
			pki.FilePublished + " cannot be used",
			fmt.Sprintf("%v; delete %s, and the node will fetch the list from the cluster", err, path),
		})
	}
	s.setPublished(lists)
}

// Published returns the published revocation lists that are in effect, or nil if there are none. The caller
// must not modify the result.
func (x *identityAPI) Published() []byte { return x.id.current.Load().signed }

// AcceptPublished applies revocation lists from [pki.Authority.SignRevoked], unless newer ones are already in
// effect, and reports whether anything changed. A change is signaled through [Identity.Changed], but is not
// written to disk.
//
// Errors: [pki.ErrNotSigned], or an error for a malformed list. Valid lists in the same input are still applied.
func (x *identityAPI) AcceptPublished(signed []byte) (changed bool, err error) {
	id := x.id
	id.mu.Lock()
	defer id.mu.Unlock()
	old := id.current.Load()
	lists, err := old.published.With(signed, old.cluster, old.authorities)
	if bytes.Equal(lists.Encode(), old.signed) {
		return false, err
	}
	s := id.newState(old.files)
	s.setPublished(lists)
	id.current.Store(s)
	close(old.replaced)
	return true, err
}

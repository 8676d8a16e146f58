package identity

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Replace writes a file atomically. Readers see either the old or the new contents, even after a crash.
//
// Deprecated:
// Internal to Parley. Use [Authority.Issue] and [Authority.Save] to write the files of an identity.
func Replace(path string, mode fs.FileMode, b []byte) error { return fsutil.WriteFile(path, mode, b) }

// Known returns the peer of an established connection, given the text that [Peer.String] returned for it. It
// fails if the peer has since been revoked. Known is fast enough to call for every message. It does not check
// whether the certificate has expired, so the connection's owner must do that.
//
// Errors: *PeerError.
//
// Deprecated:
// Internal to Parley. Use [Identity.Peer].
func (id *Identity) Known(text string) (*Peer, error) {
	s := id.current.Load()
	p, ok := s.peers.Get(text, cacheSize)
	if !ok {
		var err error
		if p, err = ParsePeer(text); err != nil {
			return nil, &PeerError{Err: err}
		}
		s.peers.Put(text, p, cacheSize)
	}
	if s.isRevoked(s.charter.State(), p) {
		return nil, &PeerError{Name: p.Name, Err: ErrRevoked}
	}
	return p, nil
}

// ReadSecret reads a file that must be accessible only to its owner and group. If other users have access, the
// error includes the command that fixes the mode. Permissions are not checked on Windows. The file may be a
// pipe, and is limited to 1 MiB.
//
// Deprecated:
// Internal to Parley. Use [Load] to read the files of an identity.
func ReadSecret(path string) ([]byte, error) {
	if err := checkSecret(path); err != nil {
		return nil, err
	}
	return fsutil.Read(path, maxFile)
}

// ParsePeer parses the format that [Peer.String] returns.
//
// Deprecated:
// Internal to Parley. Use [Identity.Peer].
func ParsePeer(s string) (*Peer, error) {
	fields := strings.Split(s, " ")
	if len(fields) < 2 || codec.ValidName(fields[0]) != nil {
		return nil, fmt.Errorf("%.80q does not describe a certified peer", s)
	}
	p := &Peer{Name: fields[0], Serial: fields[1]}
	for _, tag := range fields[2:] {
		key, value, _ := strings.Cut(tag, "=")
		if p.Tags == nil {
			p.Tags = make(map[string]string)
		}
		p.Tags[key] = value
	}
	return p, nil
}

// HasPublished reports whether every revocation list in signed is also in lists. Both have the format that
// [Identity.Published] returns. It does not verify signatures.
//
// Deprecated:
// Internal to Parley. Use cluster.Node.PublishRevocations, which reports the members that do not have a list.
func HasPublished(lists, signed []byte) bool {
	has, wanted := blocks(bytes.TrimPrefix(lists, []byte("\ufeff")), pemPublished), blocks(signed, pemPublished)
	for _, raw := range wanted {
		if !slices.ContainsFunc(has, func(other []byte) bool { return bytes.Equal(other, raw) }) {
			return false
		}
	}
	return len(wanted) > 0
}

// Published returns the published revocation lists that are in effect, or nil if there are none. The caller
// must not modify the result.
//
// Deprecated:
// Internal to Parley. Use cluster.Node.PublishedRevocations.
func (id *Identity) Published() []byte { return id.current.Load().signed }

// AcceptPublished applies revocation lists from [Authority.SignRevoked], unless newer ones are already in
// effect, and reports whether anything changed. A change is signaled through [Identity.Changed], but is not
// written to disk.
//
// Errors: [ErrNotSigned], or an error for a malformed list. Valid lists in the same input are still applied.
//
// Deprecated:
// Internal to Parley. Use cluster.Node.PublishRevocations.
func (id *Identity) AcceptPublished(signed []byte) (changed bool, err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	old := id.current.Load()
	lists, err := old.published.with(signed, old.cluster, old.authorities)
	if bytes.Equal(lists.encode(), old.signed) {
		return false, err
	}
	s := id.newState(old.files)
	s.setPublished(lists)
	id.current.Store(s)
	close(old.replaced)
	return true, err
}

// SealSize returns the maximum size in bytes of a full seal made with the current certificate.
//
// Deprecated:
// Internal to Parley. Use the length of the seal that [Identity.Seal] returns.
func (id *Identity) SealSize() int {
	s := id.current.Load()
	signature := ed25519.SignatureSize
	if _, ec := s.leaf.PublicKey.(*ecdsa.PublicKey); ec {
		signature = maxECDSA
	}
	return sealHead + len(s.compact) + signature
}

// Sealer verifies the certificate in a seal and returns the node that it identifies. It does not verify the signature.
// Use it to recheck a seal cheaply after [Identity.Open] has accepted it once.
//
// Errors: [*PeerError].
//
// Deprecated:
// Internal to Parley. Use [Identity.Open].
func (id *Identity) Sealer(seal []byte) (*Peer, error) {
	s := id.current.Load()
	c, _, err := id.sealer(s, seal)
	return c.peer, err
}

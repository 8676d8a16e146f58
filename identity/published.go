package identity

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// A published list is a revocation list signed by a CA, so nodes can accept it from any source. It is a PEM
// block with the following fields (sizes in bytes, integers big-endian):
//
//	 1  the version, 1
//	32  the SHA-256 of the CA's public key, as encoded in its certificate
//	 8  the list's number; of two lists from one CA, the one with the higher number applies
//	 2  S, the length of the signature
//	 S  the signature over the other fields and the name of the cluster
//	    the entries, as lines of the file "revoked"
//
// X.509 CRLs are not used because they can revoke only serial numbers, not names.
const (
	pemPublished     = "PARLEY REVOCATION LIST"
	publishedVersion = 1
	publishedHead    = 1 + sha256.Size + 8
	purposePublished = "revocation list"

	// MaxPublished limits the total size of the published lists of all CAs, in bytes.
	MaxPublished = 8 << 20
)

// ErrNotSigned means that a published list was not signed for this cluster by any CA in ca.crt.
var ErrNotSigned = errors.New("the revocation list is not signed by any CA in " + FileAuthority)

type signedList struct {
	raw     []byte
	number  uint64
	revoked revoked
}

// published holds the latest list of each CA, keyed by the hash of the CA's public key. It is immutable.
type published map[[sha256.Size]byte]signedList

func keyHash(authority *x509.Certificate) [sha256.Size]byte {
	return sha256.Sum256(authority.RawSubjectPublicKeyInfo)
}

// SignRevoked signs the contents of a "revoked" file and returns a list that can be published. The list supersedes
// those that this CA signed at an earlier time. It also supersedes this CA's lists in the earlier argument, even if the
// clock has gone back.
func (a *Authority) SignRevoked(text []byte, earlier ...[]byte) ([]byte, error) {
	list, _, err := parseLines(FileRevoked, bytes.TrimPrefix(text, []byte("\ufeff")), parseRevoked)
	if err != nil {
		return nil, err
	}
	number := uint64(max(0, time.Now().UnixMilli()))
	for _, signed := range earlier {
		number = max(number, a.latestIn(signed).number+1)
	}
	key := keyHash(a.cert)
	head := binary.BigEndian.AppendUint64(append([]byte{publishedVersion}, key[:]...), number)
	var entries []byte
	for _, line := range list.lines() {
		entries = append(entries, line+"\n"...)
	}
	signature, err := signWith(a.key, signedDigest(a.cluster, purposePublished, [][]byte{head, entries}))
	if err != nil {
		return nil, err
	}
	size := binary.BigEndian.AppendUint16(nil, uint16(len(signature)))
	return encodePEM(pemPublished, slices.Concat(head, size, signature, entries)), nil
}

// Revoked finds this CA's list among the published lists in signed, and returns its entries as sorted lines of
// a "revoked" file.
func (a *Authority) Revoked(signed []byte) []string { return a.latestIn(signed).revoked.lines() }

func (a *Authority) latestIn(signed []byte) signedList {
	lists, _ := published{}.with(signed, a.cluster, []*x509.Certificate{a.cert}) // errors about other CAs' lists are irrelevant
	return lists[keyHash(a.cert)]
}

func signWith(key crypto.Signer, digest []byte) ([]byte, error) {
	options := crypto.SignerOpts(crypto.SHA256)
	if algorithmOf(key.Public()) == x509.PureEd25519 {
		options = crypto.Hash(0)
	} else {
		hashed := sha256.Sum256(digest) // hash again, as x509's CheckSignature does for ECDSA and RSA
		digest = hashed[:]
	}
	return key.Sign(rand.Reader, digest, options)
}

func algorithmOf(key crypto.PublicKey) x509.SignatureAlgorithm {
	switch key.(type) {
	case *ecdsa.PublicKey:
		return x509.ECDSAWithSHA256
	case *rsa.PublicKey:
		return x509.SHA256WithRSA
	}
	return x509.PureEd25519
}

func openList(raw []byte, cluster string, authorities []*x509.Certificate) (key [sha256.Size]byte, list signedList, err error) {
	if len(raw) < publishedHead+2 || raw[0] != publishedVersion {
		return key, list, errors.New("the revocation list is damaged, or uses a newer format")
	}
	head, rest := raw[:publishedHead], raw[publishedHead+2:]
	size := min(int(binary.BigEndian.Uint16(raw[publishedHead:])), len(rest))
	signature, entries := rest[:size], rest[size:]
	key = [sha256.Size]byte(head[1:])
	i := slices.IndexFunc(authorities, func(a *x509.Certificate) bool { return keyHash(a) == key })
	if i < 0 {
		return key, list, ErrNotSigned
	}
	digest := signedDigest(cluster, purposePublished, [][]byte{head, entries})
	if a := authorities[i]; a.CheckSignature(algorithmOf(a.PublicKey), digest, signature) != nil {
		return key, list, ErrNotSigned
	}
	list = signedList{raw: raw, number: binary.BigEndian.Uint64(head[1+sha256.Size:])}
	list.revoked, err = parseRevoked(entries)
	return key, list, err
}

// with returns a copy of p, updated with the lists in signed that are valid and newer. It returns an error if any
// list is invalid.
func (p published) with(signed []byte, cluster string, authorities []*x509.Certificate) (published, error) {
	all := blocks(bytes.TrimPrefix(signed, []byte("\ufeff")), pemPublished)
	if len(signed) > MaxPublished || len(all) > maxAuthorities {
		return p, fmt.Errorf("there are more than %d revocation lists, or they are larger than %d bytes", maxAuthorities, MaxPublished)
	}
	if len(all) == 0 && len(signed) > 0 {
		return p, notPEM("revocation list", signed)
	}
	result := make(published)
	maps.Copy(result, p)
	var failure error
	for _, raw := range all {
		key, list, err := openList(raw, cluster, authorities)
		known := result[key]
		switch {
		case err != nil:
			failure = err
		case list.number > known.number, list.number == known.number && bytes.Compare(raw, known.raw) > 0:
			result[key] = list
		}
	}
	return result, failure
}

// encode returns all lists in PEM format. The encoding is deterministic.
func (p published) encode() (signed []byte) {
	keys := slices.SortedFunc(maps.Keys(p), func(a, b [sha256.Size]byte) int { return bytes.Compare(a[:], b[:]) })
	for _, key := range keys {
		signed = append(signed, pem.EncodeToMemory(&pem.Block{Type: pemPublished, Bytes: p[key].raw})...)
	}
	return signed
}

// setPublished applies lists in addition to the "revoked" file. s must not be in use yet.
func (s *state) setPublished(lists published) {
	s.published, s.signed = lists, lists.encode()
	s.revoked = s.listed
	for _, list := range lists {
		s.revoked = s.revoked.union(list.revoked)
	}
	s.revokedDigest = s.revoked.digest()
}

// readPublished merges the revocation lists of the previous state, which may be nil, with those in the directory.
// Replacing or deleting the file never rolls a list back. A list is dropped once its CA is no longer trusted.
func (s *state) readPublished(dir string, before *state) {
	var lists published
	if before != nil {
		lists, _ = lists.with(before.signed, s.cluster, s.authorities)
	}
	path := filepath.Join(dir, FilePublished)
	signed, err := fsutil.ReadRegular(path, MaxPublished)
	if err == nil {
		lists, err = lists.with(signed, s.cluster, s.authorities)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) && len(lists) == 0 {
		s.warnings = append(s.warnings, Warning{
			FilePublished + " cannot be used",
			fmt.Sprintf("%v; delete %s, and the node will fetch the list from the cluster", err, path),
		})
	}
	s.setPublished(lists)
}

// Published returns the published revocation lists that are in effect, or nil if there are none. The caller
// must not modify the result.
func (x *identityAPI) Published() []byte { return x.id.current.Load().signed }

// AcceptPublished applies revocation lists from [Authority.SignRevoked], unless newer ones are already in
// effect, and reports whether anything changed. A change is signaled through [Identity.Changed], but is not
// written to disk.
//
// Errors: [ErrNotSigned], or an error for a malformed list. Valid lists in the same input are still applied.
func (x *identityAPI) AcceptPublished(signed []byte) (changed bool, err error) {
	id := x.id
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

// HasPublished reports whether every revocation list in signed is also in lists. Both have the format that
// Published returns. It does not verify signatures, or use its receiver.
func (*identityAPI) HasPublished(lists, signed []byte) bool {
	has, wanted := blocks(bytes.TrimPrefix(lists, []byte("\ufeff")), pemPublished), blocks(signed, pemPublished)
	for _, raw := range wanted {
		if !slices.ContainsFunc(has, func(other []byte) bool { return bytes.Equal(other, raw) }) {
			return false
		}
	}
	return len(wanted) > 0
}

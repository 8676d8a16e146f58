package pki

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
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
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
	Revoked Revoked
}

// Published holds the latest list of each CA, keyed by the hash of the CA's public key. It is immutable.
type Published map[[sha256.Size]byte]signedList

func keyHash(authority *x509.Certificate) [sha256.Size]byte {
	return sha256.Sum256(authority.RawSubjectPublicKeyInfo)
}

// SignRevoked signs the contents of a "revoked" file and returns a list that can be published. The list supersedes
// those that this CA signed at an earlier time. It also supersedes this CA's lists in the earlier argument, even if the
// clock has gone back.
func (a *Authority) SignRevoked(text []byte, earlier ...[]byte) ([]byte, error) {
	list, _, err := fileerr.ParseLines(FileRevoked, bytes.TrimPrefix(text, []byte("\ufeff")), ParseRevoked)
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
	signature, err := signWith(a.Key, SignedDigest(a.cluster, purposePublished, [][]byte{head, entries}))
	if err != nil {
		return nil, err
	}
	size := binary.BigEndian.AppendUint16(nil, uint16(len(signature)))
	return EncodePEM(pemPublished, slices.Concat(head, size, signature, entries)), nil
}

// Revoked finds this CA's list among the published lists in signed, and returns its entries as sorted lines of
// a "revoked" file.
func (a *Authority) Revoked(signed []byte) []string { return a.latestIn(signed).Revoked.lines() }

func (a *Authority) latestIn(signed []byte) signedList {
	lists, _ := Published{}.With(signed, a.cluster, []*x509.Certificate{a.cert}) // errors about other CAs' lists are irrelevant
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
	digest := SignedDigest(cluster, purposePublished, [][]byte{head, entries})
	if a := authorities[i]; a.CheckSignature(algorithmOf(a.PublicKey), digest, signature) != nil {
		return key, list, ErrNotSigned
	}
	list = signedList{raw: raw, number: binary.BigEndian.Uint64(head[1+sha256.Size:])}
	list.Revoked, err = ParseRevoked(entries)
	return key, list, err
}

// With returns a copy of p, updated with the lists in signed that are valid and newer. It returns an error if any
// list is invalid.
func (p Published) With(signed []byte, cluster string, authorities []*x509.Certificate) (Published, error) {
	all := Blocks(bytes.TrimPrefix(signed, []byte("\ufeff")), pemPublished)
	if len(signed) > MaxPublished || len(all) > maxAuthorities {
		return p, fmt.Errorf("there are more than %d revocation lists, or they are larger than %d bytes", maxAuthorities, MaxPublished)
	}
	if len(all) == 0 && len(signed) > 0 {
		return p, NotPEM("revocation list", signed)
	}
	result := make(Published)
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

// Encode returns all lists in PEM format. The encoding is deterministic.
func (p Published) Encode() (signed []byte) {
	keys := slices.SortedFunc(maps.Keys(p), func(a, b [sha256.Size]byte) int { return bytes.Compare(a[:], b[:]) })
	for _, key := range keys {
		signed = append(signed, pem.EncodeToMemory(&pem.Block{Type: pemPublished, Bytes: p[key].raw})...)
	}
	return signed
}

// HasPublished reports whether every revocation list in signed is also in lists. Both have the format that
// Published.Encode returns. It does not verify signatures.
func HasPublished(lists, signed []byte) bool {
	has, wanted := Blocks(bytes.TrimPrefix(lists, []byte("\ufeff")), pemPublished), Blocks(signed, pemPublished)
	for _, raw := range wanted {
		if !slices.ContainsFunc(has, func(other []byte) bool { return bytes.Equal(other, raw) }) {
			return false
		}
	}
	return len(wanted) > 0
}

// SignedDigest returns what a key signs for a message, so that a signature is valid for one cluster and purpose only.
func SignedDigest(cluster, purpose string, message [][]byte) []byte {
	h := sha256.New()
	part := func(b []byte) {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(b))))
		h.Write(b)
	}
	h.Write([]byte("parley seal 1\n"))
	part([]byte(cluster))
	part([]byte(purpose))
	for _, b := range message {
		part(b)
	}
	return h.Sum(nil)
}

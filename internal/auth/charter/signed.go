package charter

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

const (
	maxEdition   = 12 << 20 // size of the charter in bytes
	maxHandovers = 64       // length of the chain of CAs
	maxForks     = 64
)

var (
	ErrNotSigned = errors.New("the charter is not signed by any CA in ca.crt")
	ErrReplaced  = errors.New("the CA that signed the charter has been replaced; use its successor")
)

// SignedCharter is one signed edition of the charter. It includes the chain of CA handovers that leads to its signer,
// so a node that trusts any CA in the chain can verify it. A node thus always learns of a new CA together with that
// CA's charter.
type SignedCharter struct {
	Handovers []Handover `json:"line"`
	Charter   []byte     `json:"charter"` // JSON encoding of a Charter
	Signature []byte     `json:"signature"`
}

// Handover is one link in the chain of CAs. Each link but the first is signed by the preceding CA.
type Handover struct {
	Authority []byte `json:"authority"`
	Signature []byte `json:"signature,omitempty"`
}

func (h Handover) signed(cluster string) []byte {
	digest := digestOf("handover", []byte(cluster), h.Authority)
	return digest[:]
}

// digest returns the hash that the CA signs, which also identifies the edition.
func (e SignedCharter) digest(cluster string) Digest {
	parts := [][]byte{[]byte(cluster), e.Charter}
	for _, h := range e.Handovers {
		parts = append(parts, h.Authority, h.Signature)
	}
	return digestOf("edition", parts...)
}

// edition is a SignedCharter that has been parsed and verified.
type edition struct {
	SignedCharter
	id      Digest
	chain   []*x509.Certificate
	charter *Charter
}

func (e SignedCharter) open(cluster string, anchors []*x509.Certificate) (*edition, error) {
	if len(e.Handovers) > maxHandovers {
		return nil, fmt.Errorf("the charter has had more than %d CAs", maxHandovers)
	}
	if len(e.Charter) > maxEdition {
		return nil, fmt.Errorf("the charter has %d bytes, and the limit is %d; use fewer tags, or one pattern invitation for many nodes", len(e.Charter), maxEdition)
	}
	opened := &edition{SignedCharter: e, id: e.digest(cluster)}
	anchored := false
	for i, h := range e.Handovers {
		authority, err := x509.ParseCertificate(h.Authority)
		if err != nil || indexOfKey(opened.chain, authority) >= 0 {
			return nil, ErrNotSigned
		}
		if i > 0 && !KeyOf(opened.signer().PublicKey).verifies(h.signed(cluster), h.Signature) {
			return nil, ErrNotSigned
		}
		anchored = anchored || indexOfKey(anchors, authority) >= 0
		opened.chain = append(opened.chain, authority)
	}
	if !anchored || !KeyOf(opened.signer().PublicKey).verifies(opened.id[:], e.Signature) {
		return nil, ErrNotSigned
	}
	var c Charter
	err := json.Unmarshal(e.Charter, &c)
	if err == nil {
		err = c.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("the charter cannot be used: %w", err)
	}
	opened.charter = mergeCharters(&c)
	return opened, nil
}

// indexOfKey finds a CA by its public key, because one key may have several certificates.
func indexOfKey(authorities []*x509.Certificate, wanted *x509.Certificate) int {
	return slices.IndexFunc(authorities, func(a *x509.Certificate) bool {
		return slices.Equal(a.RawSubjectPublicKeyInfo, wanted.RawSubjectPublicKeyInfo)
	})
}

func (e *edition) signer() *x509.Certificate { return e.chain[len(e.chain)-1] }

func (e *edition) retires(authority *x509.Certificate) bool {
	return indexOfKey(e.chain[:len(e.chain)-1], authority) >= 0
}

// voids reports whether other's chain includes a CA that e has retired, but does not hand over to the same successor as
// in e.
func (e *edition) voids(other *edition) bool {
	for i, authority := range other.chain {
		if e.retires(authority) && indexOfKey(other.chain, e.chain[indexOfKey(e.chain, authority)+1]) != i+1 {
			return true
		}
	}
	return false
}

// replaces reports whether e is newer than other and contains all of its decisions and handovers.
func (e *edition) replaces(other *edition) bool {
	for _, authority := range other.chain {
		if indexOfKey(e.chain, authority) < 0 || other.retires(authority) && !e.retires(authority) {
			return false
		}
	}
	return e.charter.Stamp > other.charter.Stamp && reflect.DeepEqual(e.charter, mergeCharters(e.charter, other.charter))
}

// editions is the sorted set of editions that no other edition replaces. It has more than one element if copies of
// the CA have signed changes independently. The slice is never modified.
type editions []*edition

func (all editions) has(id Digest) bool {
	return slices.ContainsFunc(all, func(e *edition) bool { return e.id == id })
}

// with returns the set after adding e. If a CA has signed two conflicting handovers, the one that arrived first wins.
func (all editions) with(e *edition) (editions, error) {
	for _, known := range all {
		switch {
		case known.replaces(e):
			return all, nil
		case known.voids(e):
			return all, ErrReplaced
		}
	}
	next := slices.DeleteFunc(slices.Clone(all), func(known *edition) bool { return e.voids(known) || e.replaces(known) })
	if len(next) >= maxForks {
		return all, fmt.Errorf("%d diverging charter versions were already signed; sign the next one while connected to the cluster", maxForks)
	}
	return union(next, editions{e}, func(a, b *edition) int { return a.id.compare(b.id) }), nil
}

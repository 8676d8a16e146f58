package charter

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// Limits of editions.
const (
	maxEdition   = 12 << 20 // bytes of the charter
	maxHandovers = 64       // authorities that have followed each other
	maxForks     = 64
)

// Why an edition is rejected.
var (
	ErrNotSigned = errors.New("the charter is not signed by any CA in ca.crt")
	ErrReplaced  = errors.New("the CA that signed the charter has been replaced; use its successor")
)

// SignedCharter is one signed edition of the charter. It includes the chain of CA handovers that leads to its signer,
// so a node that trusts any CA in the chain can verify it, and no node learns of a new CA without that CA's charter.
type SignedCharter struct {
	Handovers []Handover `json:"line"`
	Charter   []byte     `json:"charter"` // in JSON
	Signature []byte     `json:"signature"`
}

// Handover names an authority. Each but the first is signed by the one before it.
type Handover struct {
	Authority []byte `json:"authority"`
	Signature []byte `json:"signature,omitempty"`
}

func (h Handover) signed(cluster string) []byte {
	digest := digestOf("handover", []byte(cluster), h.Authority)
	return digest[:]
}

// digest is what the authority signs, and identifies the edition.
func (e SignedCharter) digest(cluster string) Digest {
	parts := [][]byte{[]byte(cluster), e.Charter}
	for _, h := range e.Handovers {
		parts = append(parts, h.Authority, h.Signature)
	}
	return digestOf("edition", parts...)
}

// edition is an SignedCharter that was verified.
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

// indexOfKey finds an authority by its key, which may have several certificates.
func indexOfKey(authorities []*x509.Certificate, wanted *x509.Certificate) int {
	return slices.IndexFunc(authorities, func(a *x509.Certificate) bool {
		return slices.Equal(a.RawSubjectPublicKeyInfo, wanted.RawSubjectPublicKeyInfo)
	})
}

func (e *edition) signer() *x509.Certificate { return e.chain[len(e.chain)-1] }

// retires reports whether the authority has handed over, according to e.
func (e *edition) retires(authority *x509.Certificate) bool {
	return indexOfKey(e.chain[:len(e.chain)-1], authority) >= 0
}

// voids reports whether other rests on an authority that e has retired, and does not follow the same handover.
func (e *edition) voids(other *edition) bool {
	for i, authority := range other.chain {
		if e.retires(authority) && indexOfKey(other.chain, e.chain[indexOfKey(e.chain, authority)+1]) != i+1 {
			return true
		}
	}
	return false
}

// replaces reports whether e has all decisions and handovers of other.
func (e *edition) replaces(other *edition) bool {
	for _, authority := range other.chain {
		if indexOfKey(e.chain, authority) < 0 || other.retires(authority) && !e.retires(authority) {
			return false
		}
	}
	return e.charter.Stamp > other.charter.Stamp && reflect.DeepEqual(e.charter, mergeCharters(e.charter, other.charter))
}

// editions are those that no other replaces, sorted. There are several while copies of the authority have decided
// apart. The slice is never changed.
type editions []*edition

func (all editions) has(id Digest) bool {
	return slices.ContainsFunc(all, func(e *edition) bool { return e.id == id })
}

// with adds an edition. Of two handovers by one authority, the one that came first stays.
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

package charter

import (
	"crypto/x509"
	"maps"
	"sync"

	"github.com/parley-mesh/parley/internal/limit/lru"
)

const maxRenewals = 32768

// renewals caches the latest valid certificate for each name and key. A renewal keeps the key, so a connection can
// stay open after the certificate from its handshake expires.
type renewals struct {
	lock   sync.Mutex
	latest lru.Map[string, *x509.Certificate]
}

func holderOf(name string, cert *x509.Certificate) string {
	return name + " " + string(cert.RawSubjectPublicKeyInfo)
}

func (s *renewals) NoteValid(name string, cert *x509.Certificate) {
	s.lock.Lock()
	defer s.lock.Unlock()
	holder := holderOf(name, cert)
	s.latest.Put(holder, s.laterLocked(holder, cert), maxRenewals)
}

func (s *renewals) laterLocked(holder string, cert *x509.Certificate) *x509.Certificate {
	if known, ok := s.latest.Peek(holder); ok && known.NotAfter.After(cert.NotAfter) {
		return known
	}
	return cert
}

// Latest returns the latest verified certificate with the same name, key and tags as cert, or cert itself if there is
// no later one.
func (h *Store) Latest(cert *x509.Certificate) *x509.Certificate {
	_, name, tags, err := Describe(cert)
	if err != nil {
		return cert
	}
	h.renewals.lock.Lock()
	latest := h.laterLocked(holderOf(name, cert), cert)
	h.renewals.lock.Unlock()
	latest = h.State().laterRegistered(name, latest)
	if _, _, latestTags, _ := Describe(latest); !maps.Equal(tags, latestTags) {
		return cert
	}
	return latest
}

// laterRegistered returns a later certificate for the same key from the register, or cert. Processes that receive no
// member records rely on the register to learn of renewals.
func (s *State) laterRegistered(name string, cert *x509.Certificate) *x509.Certificate {
	owner, _ := s.ownerOf(name)
	for _, p := range s.register.certsOf(owner) {
		issuer, _ := s.issuerOf(p)
		if !p.Until().After(cert.NotAfter) || !p.Key.Equal(KeyOf(cert.PublicKey)) || s.expiryOf(p, issuer).Before(p.Until()) {
			continue
		}
		if later, err := x509.ParseCertificate(p.DER()); err == nil {
			cert = later
		}
	}
	return cert
}

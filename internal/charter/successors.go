package charter

import (
	"crypto/x509"
	"maps"
	"sync"
)

// maxSuccessors bounds each of the two generations of successors.
const maxSuccessors = 8192

// successors remembers the latest valid pass of each key. A renewal keeps the key, so a connection can go on when the
// certificate of its handshake ends.
type successors struct {
	lock       sync.Mutex
	young, old map[string]*x509.Certificate
}

func holderOf(name string, cert *x509.Certificate) string {
	return name + " " + string(cert.RawSubjectPublicKeyInfo)
}

// NoteValid takes a pass that has just passed its check.
func (s *successors) NoteValid(name string, cert *x509.Certificate) {
	s.lock.Lock()
	defer s.lock.Unlock()
	holder := holderOf(name, cert)
	latest := s.later(holder, cert)
	if s.young == nil || len(s.young) >= maxSuccessors {
		s.young, s.old = make(map[string]*x509.Certificate), s.young
	}
	s.young[holder] = latest
}

func (s *successors) later(holder string, cert *x509.Certificate) *x509.Certificate {
	for _, known := range []*x509.Certificate{s.young[holder], s.old[holder]} {
		if known != nil && known.NotAfter.After(cert.NotAfter) {
			cert = known
		}
	}
	return cert
}

// Latest returns the latest pass with the name, key and tags of cert that was valid when it was seen, or else cert.
func (s *successors) Latest(cert *x509.Certificate) *x509.Certificate {
	_, name, tags, err := Describe(cert)
	if err != nil {
		return cert
	}
	s.lock.Lock()
	latest := s.later(holderOf(name, cert), cert)
	s.lock.Unlock()
	if _, _, latestTags, _ := Describe(latest); !maps.Equal(tags, latestTags) {
		return cert
	}
	return latest
}

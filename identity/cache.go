package identity

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// cacheSize is the number of certificates or peers that each cache holds at least. A server needs one for every leaf.
const cacheSize = 32768

// checked is a certificate that has passed its check. Each use checks the time again.
type checked struct {
	cert       *x509.Certificate
	peer       *Peer
	until      time.Time
	generation uint64        // of the state that has checked it
	proof      charter.Proof // zero unless it is a pass
}

// verifyDER verifies a certificate and remembers a valid one. It keeps der.
func (id *Identity) verifyDER(s *state, der []byte) (checked, error) {
	now, sum := time.Now(), sha256.Sum256(der)
	c, cached := id.verified.Get(sum, cacheSize)
	if !cached {
		var err error
		if c.cert, err = x509.ParseCertificate(der); err != nil {
			return checked{}, &PeerError{Err: fmt.Errorf("%w: %w", errCompact, err)}
		}
	}
	if c.generation == s.generation {
		if err := s.inTime(c.cert.NotBefore, c.until, now); err != nil {
			return checked{}, &PeerError{Name: c.peer.Name, Err: err}
		}
	} else {
		var err error
		if c, err = s.verifyAgain(c, now); err != nil {
			return checked{}, err
		}
		id.verified.Put(sum, c, cacheSize)
	}
	if _, ok := id.certificates.Get(sum, cacheSize); !ok {
		id.certificates.Put(sum, c.cert.Raw, cacheSize)
	}
	return c, nil
}

// verifyAgain is verify for a certificate that an earlier state may have checked. For a pass it applies the current
// charter and lists, but repeats no signature check that involves the same keys. So a new edition costs a server
// microseconds for each leaf.
func (s *state) verifyAgain(c checked, now time.Time) (checked, error) {
	if c.proof.IsZero() {
		return s.verify(c.cert, now)
	}
	err := s.checkNodeCert(&c, now)
	if err == nil && s.isRevoked(s.charter.State(), c.peer) {
		err = ErrRevoked
	}
	if err != nil {
		return checked{}, &PeerError{Name: c.peer.Name, Err: err}
	}
	c.generation = s.generation
	return c, nil
}

// checkPresented is check for the certificate of a connection, which its owner repeats after every change of the identity.
// Only passes are cached, because the expiry of a CA also ends the connections that depend on it.
func (id *Identity) checkPresented(s *state, cert *x509.Certificate) (*Peer, error) {
	if !charter.IsNodeCert(cert) || len(cert.Raw) == 0 {
		return s.check(cert, time.Now())
	}
	c, err := id.verifyDER(s, cert.Raw)
	if err != nil {
		return nil, err
	}
	return &Peer{Name: c.peer.Name, Serial: c.peer.Serial, Tags: maps.Clone(c.peer.Tags)}, nil // the caller may modify it
}

// period is the span of time in which the clock changes the result of no check that was made during it. While the
// period and the state last, a node need not check its peers' certificates again.
type period struct {
	mu         sync.Mutex // of those who change the fields
	number     uint64
	start, end atomic.Int64 // in Unix seconds. end is 0 while the period is unbounded
}

// noteBounds narrows the period for a check at now whose result changes at the given times.
func (p *period) noteBounds(now time.Time, bounds ...time.Time) {
	narrows := func(bound time.Time) (field *atomic.Int64) {
		switch end := p.end.Load(); {
		case bound.Before(now) && bound.Unix() > p.start.Load():
			return &p.start
		case !bound.Before(now) && (end == 0 || bound.Unix() < end):
			return &p.end
		}
		return nil
	}
	for _, bound := range bounds {
		if narrows(bound) == nil {
			continue
		}
		p.mu.Lock()
		if field := narrows(bound); field != nil {
			field.Store(bound.Unix())
		}
		p.mu.Unlock()
	}
}

// current returns the number of the period that contains now. The clock may have moved in either direction.
func (p *period) current(now time.Time) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if end := p.end.Load(); now.Unix() < p.start.Load() || end != 0 && now.Unix() >= end {
		p.number++
		p.start.Store(0)
		p.end.Store(0)
	}
	return p.number
}

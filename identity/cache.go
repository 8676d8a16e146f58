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

// cacheSize is the minimum number of certificates or peers that each cache holds. A server needs one entry for every
// leaf node.
const cacheSize = 32768

// checked is a verified certificate. Its validity period is rechecked on each use.
type checked struct {
	cert       *x509.Certificate
	peer       *Peer
	until      time.Time
	generation uint64        // state.generation at the time of verification
	proof      charter.Proof // zero unless the certificate is a charter.NodeCert
}

// verifyDER verifies a certificate and caches it if it is valid. It retains der.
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

// verifyAgain verifies a certificate that is new, or was cached before the identity changed. For a cached
// charter.NodeCert, it applies the current charter and revocation lists, but skips signatures that were already
// verified with an unchanged key. A charter update therefore costs only microseconds per peer.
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

// checkPresented verifies the certificate of a connection. Callers repeat this after every change of the identity. The
// result is cached only for a charter.NodeCert, because other certificates also become invalid when their CA expires.
func (id *Identity) checkPresented(s *state, cert *x509.Certificate) (*Peer, error) {
	if !charter.IsNodeCert(cert) || len(cert.Raw) == 0 {
		return s.check(cert, time.Now())
	}
	c, err := id.verifyDER(s, cert.Raw)
	if err != nil {
		return nil, err
	}
	return &Peer{Name: c.peer.Name, Serial: c.peer.Serial, Tags: maps.Clone(c.peer.Tags)}, nil // a copy, because the caller may modify it
}

// A period is a span of time in which no certificate checked so far becomes valid or expires. As long as the period and
// the identity stay the same, a node need not recheck its peers' certificates.
type period struct {
	mu         sync.Mutex // serializes writes to the fields
	number     uint64
	start, end atomic.Int64 // Unix seconds; end is 0 while the period is unbounded
}

// noteBounds narrows the period around now, so that it contains none of the given validity bounds.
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

package identity

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// authorityEnd returns the expiry of the trusted CA that signed leaf, or the zero time. A PKI may have renewed the
// CA's certificate with the same key, so the latest expiry applies.
func (s *state) authorityEnd(leaf *x509.Certificate) (end time.Time) {
	for _, a := range s.authorities {
		if a.NotAfter.After(end) && bytes.Equal(a.RawSubject, leaf.RawIssuer) && leaf.CheckSignatureFrom(a) == nil {
			end = a.NotAfter
		}
	}
	return end
}

func (s *state) explainInvalid(leaf *x509.Certificate, now time.Time, err error) error {
	if invalid, ok := err.(x509.CertificateInvalidError); !ok || invalid.Reason != x509.Expired {
		return err
	}
	end := s.authorityEnd(leaf)
	if end.IsZero() || !now.After(end) {
		return err
	}
	return fmt.Errorf("%w on %s, and the local time is %s", charter.ErrCAExpired, end.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
}

func (o owner) CAExpiry() time.Time {
	s := o.id.current.Load()
	if charter.IsNodeCert(s.leaf) || s.charter.State().Adopted(s.self.Name, s.leaf) != nil {
		return time.Time{}
	}
	return s.authorityEnd(s.leaf)
}

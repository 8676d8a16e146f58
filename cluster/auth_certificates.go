package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

// This file obtains the certificates that short seals omit; package self explains them.

func (v *verifier) noteMissing(f pki.Fingerprint) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.missing == nil || len(v.missing) >= mlnet.MaxFingerprints {
		// Bound the map, because peers control its size. A certificate that is still needed will be added again.
		v.missing = make(map[pki.Fingerprint]time.Time)
	}
	v.missing[f] = time.Now()
}

func isUnknownCertificate(err error) bool {
	return errors.As(err, new(*pki.UnknownCertificateError))
}

func (v *verifier) handleCertificate(seal []byte) {
	if v.identity == nil {
		v.count(&v.stats.Rejected.Unsigned)
	} else if _, err := friend.Of(v.identity).Sealer(seal); err != nil { // Sealer caches a valid certificate
		v.count(&v.stats.Rejected.Proof)
		v.quiet.Warn("rejected a certificate", "err", err)
	}
}

// fetchCertificates asks the node at addr for the certificates that were found missing at or after the given time. It
// reports whether any of them is known afterward.
func (v *verifier) fetchCertificates(ctx context.Context, addr netip.AddrPort, began time.Time) bool {
	v.mu.Lock()
	var wanted []pki.Fingerprint
	for f, named := range v.missing {
		if !named.Before(began) {
			wanted = append(wanted, f)
		}
	}
	v.mu.Unlock()
	known := func(f pki.Fingerprint) bool { return friend.Of(v.identity).Remembered(f) != nil }
	if unknown := slices.DeleteFunc(slices.Clone(wanted), known); len(unknown) > 0 {
		fetch := func() error { return v.transport.FetchCertificates(ctx, addr, unknown) }
		if err := mlnet.RepeatStep(ctx, fetch); err != nil && ctx.Err() == nil {
			v.quiet.Warn("cannot fetch the certificates of members", "addr", addr.String(), "err", err)
		}
	}
	return slices.ContainsFunc(wanted, known)
}

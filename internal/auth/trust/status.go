package trust

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Status describes a node's charter, policies and certificate renewal. Digests are abbreviated, and are empty if the
// document does not exist.
type Status struct {
	Charter         string    // digest of the charter
	Signed          time.Time // when the charter was signed
	Forked          bool
	LacksGossipKey  bool
	Contested       []string // names whose invitation was used twice
	Issuers         []string
	PublishedPolicy string
	LocalPolicy     string // digest of the "policy" file, if it applies

	Renews     bool  // the certificate is renewed automatically
	Overdue    bool  // RenewalErr is set, and less than 5/6 of the certificate lifetime remains
	RenewalErr error // error of the latest attempt, while a renewal is due
}

func (k *Manager) Status() (s Status) {
	if digest, applies := k.store.LocalPolicy(); applies {
		s.LocalPolicy = digest.Short()
	}
	known := k.store.State()
	c := known.Charter()
	if known.Exists() {
		s.Charter, s.Signed, s.Forked = known.Digest().Short(), c.Stamp.Time(), known.Forked()
		s.LacksGossipKey, s.Contested, s.Issuers = known.LacksGossipKey(), known.Contested(), known.Issuers()
	}
	if len(c.Policy.Text) > 0 {
		s.PublishedPolicy = charter.PolicyDigest(c.Policy.Text).Short()
	}
	_, s.Renews = k.due()
	if failure := k.renewals.failure.Load(); failure != nil && *failure != nil && k.isDue() {
		s.RenewalErr = *failure
		s.Overdue = time.Until(k.id.Certificate().NotAfter) < c.Lifetime*5/6
	}
	return s
}

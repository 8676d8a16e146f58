package trust

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Status is what a node reports about its trust. Digests are short, and empty for what does not exist.
type Status struct {
	Charter         string    // its digest
	Signed          time.Time // when the charter was
	Forked          bool      // copies of the authority have decided apart; the next change unites them
	LacksGossipKey  bool
	Contested       []string // names whose invitation was used twice
	Issuers         []string
	PublishedPolicy string
	LocalPolicy     string // of the file "policy", if that applies

	Renews     bool  // the certificate is renewed without a person
	Overdue    bool  // that should have happened two days ago, or more
	RenewalErr error // of the latest attempt, while a renewal is due
}

// Status returns the present one.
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

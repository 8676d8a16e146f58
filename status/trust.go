package status

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/charter"
	"github.com/parley-mesh/parley/internal/trust"
)

// Trust says by which rules a node accepts others, and how its certificate is renewed. A digest is the same at nodes
// that agree, and empty for what the node does not have.
type Trust struct {
	LocalPolicy     string `json:"local_policy,omitempty"`     // digest of the file "policy", if that applies
	PublishedPolicy string `json:"published_policy,omitempty"` // digest of the charter's policy

	AuthorityEnd time.Time `json:"authority_end,omitzero"`  // zero if the certificate renews itself
	Renews       bool      `json:"renews,omitempty"`        // the certificate renews itself
	Overdue      bool      `json:"overdue,omitempty"`       // that should have happened days ago
	RenewalError string    `json:"renewal_error,omitempty"` // of the latest attempt, while a renewal is due

	Charter        string    `json:"charter,omitempty"`          // its digest
	Signed         time.Time `json:"signed,omitzero"`            // when the charter was, by the authority's clock
	Forked         bool      `json:"forked,omitempty"`           // copies of the authority have changed the charter apart
	LacksGossipKey bool      `json:"lacks_gossip_key,omitempty"` // the charter's has not arrived
	Issuer         bool      `json:"issuer,omitempty"`           // this node is one
	Issuers        []string  `json:"issuers,omitempty"`          // up to 64
	Contested      []string  `json:"contested,omitempty"`        // up to 64 names whose invitation was used twice
}

// Trust returns that of this node, or nil if it has no identity.
func (r *Reporter) Trust() *Trust {
	node := r.parts.Cluster
	if node.Identity() == nil {
		return nil
	}
	s := trust.Of(node).Status()
	t := &Trust{
		LocalPolicy: s.LocalPolicy, PublishedPolicy: s.PublishedPolicy,
		AuthorityEnd: charter.Of(node.Identity()).AuthorityEnd(), Renews: s.Renews, Overdue: s.Overdue,
		Charter: s.Charter, Signed: s.Signed, Forked: s.Forked, LacksGossipKey: s.LacksGossipKey,
		Issuer: slices.Contains(s.Issuers, node.Name()), Issuers: first(maxList, s.Issuers), Contested: first(maxList, s.Contested),
	}
	if s.RenewalErr != nil {
		t.RenewalError = fmt.Sprintf("%.300s", s.RenewalErr)
	}
	return t
}

package status

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
)

// Trust describes the rules by which a node accepts other nodes, and the renewal status of its certificate. Equal
// digests mean that two nodes agree. A digest is empty if the node has no such policy or charter.
type Trust struct {
	LocalPolicy     string `json:"local_policy,omitempty"`     // digest of the "policy" file, if it is in effect
	PublishedPolicy string `json:"published_policy,omitempty"` // digest of the charter's policy

	AuthorityEnd time.Time `json:"authority_end,omitzero"`  // when the CA expires; zero if the node's certificate is renewed automatically
	Renews       bool      `json:"renews,omitempty"`        // the certificate is renewed automatically
	Overdue      bool      `json:"overdue,omitempty"`       // renewal is failing, and under 5/6 of the lifetime remains
	RenewalError string    `json:"renewal_error,omitempty"` // the error from the latest attempt, while a renewal is due

	Charter        string    `json:"charter,omitempty"`          // digest of the charter
	Signed         time.Time `json:"signed,omitzero"`            // when the charter was signed, by the CA's clock
	Forked         bool      `json:"forked,omitempty"`           // copies of the CA have made diverging changes to the charter
	LacksGossipKey bool      `json:"lacks_gossip_key,omitempty"` // the charter's gossip key has not been received
	Issuer         bool      `json:"issuer,omitempty"`           // this node is an issuer
	Issuers        []string  `json:"issuers,omitempty"`          // the names of up to 64 issuers
	Contested      []string  `json:"contested,omitempty"`        // up to 64 names whose invitation was used twice
}

// Trust returns this node's trust status, or nil if the node has no identity.
func (r *Reporter) Trust() *Trust {
	node := r.parts.Cluster
	if node.Identity() == nil {
		return nil
	}
	s := friend.Of(node).Trust().Status()
	t := &Trust{
		LocalPolicy: s.LocalPolicy, PublishedPolicy: s.PublishedPolicy,
		AuthorityEnd: friend.Of(node.Identity()).Charter.CAExpiry(), Renews: s.Renews, Overdue: s.Overdue,
		Charter: s.Charter, Signed: s.Signed, Forked: s.Forked, LacksGossipKey: s.LacksGossipKey,
		Issuer: slices.Contains(s.Issuers, node.Name()), Issuers: first(maxList, s.Issuers), Contested: first(maxList, s.Contested),
	}
	if s.RenewalErr != nil {
		t.RenewalError = fmt.Sprintf("%.300s", s.RenewalErr)
	}
	return t
}

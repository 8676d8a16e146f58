package trust

import "github.com/parley-mesh/parley/internal/protocol/wiretext"

// This file interprets the reasons in the refusals of other nodes. Package wiretext pins the phrases.

// isUnknownIssuer reports whether the peer does not accept the issuer of this node's certificate. r may be nil.
func (r *Refusal) isUnknownIssuer() bool { return r != nil && r.Reason == wiretext.UnknownIssuer }

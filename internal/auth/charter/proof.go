package charter

import (
	"slices"
	"time"
)

// Proof is a pass together with the keys whose signatures on it have been verified.
type Proof struct {
	cert       *NodeCert
	issuer     Key
	invitation Key // nil if the charter listed the node's key instead
}

// ProofOf returns a Proof of which nothing is verified yet.
func ProofOf(p *NodeCert) Proof { return Proof{cert: p} }

// IsZero reports whether the proof has no pass.
func (p Proof) IsZero() bool { return p.cert == nil }

// CheckProof is Check for the pass of a proof. It skips the signatures if the state has the keys that verified them
// before. After a success, it returns the proof for the next call.
func (s *State) CheckProof(proof Proof) (next Proof, until time.Time, err error) {
	p := proof.cert
	g := s.charter.Grants[p.Grant]
	_, issuer := s.issuerOf(p)
	next = Proof{cert: p, issuer: issuer}
	isAdmitted := slices.ContainsFunc(g.Keys, p.Key.Equal)
	if !isAdmitted {
		next.invitation = Key(g.Invitation)
		isAdmitted = len(proof.invitation) > 0 && proof.invitation.Equal(next.invitation)
	}
	from := fromUntrusted
	if isAdmitted && issuer.Equal(proof.issuer) {
		from = fromOwnFile
	}
	by, err := s.verify(p, from)
	if err == nil {
		err = s.checkStanding(p)
	}
	if err != nil {
		return proof, until, err
	}
	return next, s.expiryOf(p, by), nil
}

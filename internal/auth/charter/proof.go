package charter

import (
	"slices"
	"time"
)

// Proof is a pass together with the keys whose signatures on it have been verified.
type Proof struct {
	pass       *NodeCert
	issuer     Key
	invitation Key // nil if the charter listed the node's key instead
}

// ProofOf returns a Proof of which nothing is verified yet.
func ProofOf(p *NodeCert) Proof { return Proof{pass: p} }

// IsZero reports whether the proof has no pass.
func (p Proof) IsZero() bool { return p.pass == nil }

// CheckProof is Check for the pass of a proof. It skips the signatures if the state has the keys that verified them
// before. After a success, it returns the proof for the next call.
func (s *State) CheckProof(proof Proof) (next Proof, until time.Time, err error) {
	p := proof.pass
	g := s.charter.Grants[p.Grant]
	_, issuer := s.issuerOf(p)
	next = Proof{pass: p, issuer: issuer}
	isAdmitted := slices.ContainsFunc(g.Keys, p.Key.Equal)
	if !isAdmitted {
		next.invitation = Key(g.Invitation)
		isAdmitted = len(proof.invitation) > 0 && proof.invitation.Equal(next.invitation)
	}
	from := fromAnybody
	if isAdmitted && issuer.Equal(proof.issuer) {
		from = fromOwnFile
	}
	by, err := s.attest(p, from)
	if err == nil {
		err = s.standing(p)
	}
	if err != nil {
		return proof, until, err
	}
	return next, s.endOf(p, by), nil
}

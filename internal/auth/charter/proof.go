package charter

import (
	"slices"
	"time"
)

// Proof caches the verification of a node certificate: it records the keys whose signatures on the certificate have
// been verified.
type Proof struct {
	cert       *NodeCert
	issuer     Key
	invitation Key // nil if the charter listed the node's key instead
}

func ProofOf(p *NodeCert) Proof { return Proof{cert: p} }

func (p Proof) IsZero() bool { return p.cert == nil }

// CheckProof is like Check for the certificate in proof, but skips the signature checks if the state still has the
// keys that verified them earlier. On success, it returns the Proof to pass to the next call.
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

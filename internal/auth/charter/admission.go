package charter

import (
	"cmp"
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Why a pass is rejected, or not issued.
var (
	ErrRevoked       = errors.New(wiretext.Revoked)
	ErrUnknownGrant  = errors.New(wiretext.UnknownInvitation)
	ErrUnknownIssuer = errors.New(wiretext.UnknownIssuer)
	ErrForged        = errors.New(wiretext.Forged)
	ErrUsed          = errors.New(wiretext.InvitationUsed)
	ErrContested     = errors.New("its invitation has been used twice, so both machines are rejected")
	ErrSuperseded    = errors.New(wiretext.InvitationSuperseded)
	ErrExpired       = errors.New("its invitation has expired")
	ErrWithdrawn     = errors.New("its invitation has been withdrawn")
	ErrNoIssuer      = errors.New("it is not an issuer")
)

// Check returns until when a pass is valid, or why it is not at any time.
func (s *State) Check(p *NodeCert) (until time.Time, err error) {
	by, err := s.verify(p, fromUntrusted)
	if err != nil {
		return until, err
	}
	return s.expiryOf(p, by), s.checkStanding(p)
}

// verify returns the grant of the issuer that has signed a pass, if the authority has admitted its name, key and tags.
// Revocations do not matter here, so that the register is the same in whichever order a node learns.
func (s *State) verify(p *NodeCert, from provenance) (issuer ID, err error) {
	g, known := s.charter.Grants[p.Grant]
	if !known {
		return issuer, ErrUnknownGrant
	}
	issuer, key := s.issuerOf(p)
	if key == nil {
		return issuer, ErrUnknownIssuer
	}
	if err := s.checkAdmission(p, from); err != nil {
		return issuer, err
	}
	if !slices.Equal(p.Tags, g.Tags) || from == fromUntrusted && !key.verifies(p.tbsCertificate(), p.signature) {
		return issuer, ErrForged
	}
	return issuer, nil
}

// checkAdmission returns nil if the authority has given the name to the key, by itself or through an invitation.
// No issuer has a say in it.
func (s *State) checkAdmission(p *NodeCert, from provenance) error {
	g, known := s.charter.Grants[p.Grant]
	switch {
	case !known || p.Cluster != s.cluster:
		return ErrUnknownGrant
	case !Matches(g.Name, p.Name):
		return ErrForged
	case slices.ContainsFunc(g.Keys, p.Key.Equal):
		return nil
	case from == fromUntrusted && !Key(g.Invitation).verifies(p.admissionDigest(), p.admission):
		return ErrForged
	case len(g.Keys) > 0:
		return ErrUsed
	case g.Closed && g.isWithdrawn():
		return ErrWithdrawn
	case g.Closed:
		return ErrExpired
	}
	return nil
}

// checkStanding returns why a node that was admitted has lost its place, or nil.
func (s *State) checkStanding(p *NodeCert) error {
	keys := s.keysOf(p.Grant)
	switch {
	case s.Revokes(p.Name, p.Serial()):
		return ErrRevoked
	case s.supersededAt(p.Name, p.Grant, s.keysOf) != 0:
		return ErrSuperseded
	case len(keys) > 1:
		return ErrContested
	case len(keys) == 1 && !keys[0].Equal(p.Key):
		return ErrUsed
	}
	return nil
}

// keysOf returns the keys that have used a grant for a single name. The authority's word goes before the register's.
func (s *State) keysOf(grant ID) []Key {
	if keys := s.charter.Grants[grant].Keys; len(keys) > 0 {
		return keys
	}
	return s.register.keys(grant)
}

// GrantOf returns the grant of the pass with that serial.
func (s *State) GrantOf(serial string) (g Grant, isNodeCert bool) {
	g, isNodeCert = s.charter.Grants[grantOfSerial(serial)]
	return g, isNodeCert
}

// Revokes reports whether the charter rejects a certificate of either kind. It goes by the stamp of the grant, which no
// renewal changes, and by no clock. A certificate of an authority has no stamp, so a revoked name rejects them all.
func (s *State) Revokes(name, serial string) bool {
	if s.revokesSerial(serial) {
		return true
	}
	g, isNodeCert := s.GrantOf(serial)
	if !isNodeCert {
		return s.charter.Revoked[name] != 0
	}
	return g.Stamp <= max(s.charter.Revoked[name], s.charter.Revoked[g.Name]) || s.revokesSerial(g.Serial)
}

// RevokesOnlyName reports whether the name of a pass is revoked while its pattern still admits other names.
func (s *State) RevokesOnlyName(p *NodeCert) bool {
	g := s.charter.Grants[p.Grant]
	return IsPattern(g.Name) && !s.charter.isRevoked(p.Grant) && !g.isWithdrawn() && g.Stamp <= s.charter.Revoked[p.Name]
}

func (s *State) revokesSerial(serial string) bool {
	_, found := slices.BinarySearch(s.charter.Serials, serial)
	return found
}

// Adopted returns what a node applies with whose certificate the charter has adopted, or nil.
func (s *State) Adopted(name string, cert *x509.Certificate) *NodeCert {
	grant, named := s.ownerOf(name)
	if !named || s.charter.Grants[grant].Certificate != sha256.Sum256(cert.Raw) {
		return nil
	}
	return &NodeCert{Cluster: s.cluster, Name: name, Key: KeyOf(cert.PublicKey), Grant: grant}
}

// Role is what the holder of a pass is to the cluster, whatever the pass's end.
type Role int

const (
	Unknown   Role = iota
	Applicant      // it has an invitation, and no issuer is known to have admitted it
	Member
)

// Recognize returns the role of the holder of a pass, or Stranger and the reason. A stranger costs one signature check.
func (s *State) Recognize(p *NodeCert) (Role, error) {
	err := s.checkAdmission(p, fromUntrusted)
	if err == nil || err == ErrUsed { // that an invitation is revoked says more than that it was used
		err = cmp.Or(s.checkStanding(p), err)
	}
	if err != nil {
		return Unknown, err
	}
	if len(s.keysOf(p.Grant)) == 1 {
		return Member, nil
	}
	if _, err := s.verify(p, fromUntrusted); err == nil {
		return Member, nil
	}
	if err := s.checkNameIsFree(p.Name, p.Grant); err != nil {
		return Unknown, err
	}
	return Applicant, nil
}

// Issue signs a pass for the holder of an application or of an earlier pass. The caller registers it before it issues
// the next one.
func (s *State) Issue(presented *NodeCert, issuer crypto.Signer, now time.Time) (*NodeCert, error) {
	key := KeyOf(issuer.Public())
	if !s.Issues(key) {
		return nil, ErrNoIssuer
	}
	role, err := s.Recognize(presented)
	if err != nil {
		return nil, err
	}
	g := s.charter.Grants[presented.Grant]
	if role == Applicant && g.isWithdrawn() {
		return nil, ErrWithdrawn
	}
	if role == Applicant && now.Unix() > g.Until {
		return nil, fmt.Errorf("%w, at %s", ErrExpired, time.Unix(g.Until, 0).UTC().Format(time.RFC3339))
	}
	p := *presented
	p.Tags = g.Tags
	if !Key(g.Invitation).verifies(p.admissionDigest(), p.admission) {
		p.admission = nil // the charter has the key, so nobody has looked at these bytes
	}
	p.until = uint32(min(max(now.Add(s.charter.Lifetime).Unix(), 0), math.MaxUint32))
	p.issuer = key.id()
	p.byECDSA = !key.isEd25519()
	for _, recent := range s.register.certsOf(p.Grant) {
		// However often a member asks, the cluster hears of few renewals.
		if age := p.Until().Sub(recent.Until()); compareSlots(recent, &p) == 0 && 0 <= age && age < s.charter.Lifetime/100 {
			return recent, nil
		}
	}
	p.signature, err = sign(issuer, p.tbsCertificate())
	return &p, err
}

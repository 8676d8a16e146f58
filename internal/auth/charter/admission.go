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

// Check verifies a node certificate and returns its expiry time. It does not read the clock, so the caller must
// compare until with the current time.
func (s *State) Check(p *NodeCert) (until time.Time, err error) {
	by, err := s.verify(p, fromUntrusted)
	if err != nil {
		return until, err
	}
	return s.expiryOf(p, by), s.checkStanding(p)
}

// verify checks that an issuer signed p and that the CA admitted p's name, key and tags. It returns the issuer's grant.
// It ignores whether p is revoked, so that the register does not depend on the order in which a node receives updates.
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

// checkAdmission returns nil if the CA has assigned p's name to p's key, either directly or through an invitation.
// The issuer's signature plays no part in this check.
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

// checkStanding returns an error if an admitted node has since been revoked or has lost its name.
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

func (s *State) keysOf(grant ID) []Key {
	if keys := s.charter.Grants[grant].Keys; len(keys) > 0 {
		return keys
	}
	return s.register.keys(grant)
}

func (s *State) GrantOf(serial string) (g Grant, isNodeCert bool) {
	g, isNodeCert = s.charter.Grants[grantOfSerial(serial)]
	return g, isNodeCert
}

// Revokes reports whether the charter revokes a certificate, which may be issuer-signed or CA-signed. The decision
// depends on the grant's stamp, which renewals do not change, and never on a clock. A CA-signed certificate contains no
// grant ID, so revoking a name rejects all such certificates for that name.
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

// RevokesOnlyName reports whether p was admitted by a pattern that is still valid, but p's own name is revoked.
func (s *State) RevokesOnlyName(p *NodeCert) bool {
	g := s.charter.Grants[p.Grant]
	return IsPattern(g.Name) && !s.charter.isRevoked(p.Grant) && !g.isWithdrawn() && g.Stamp <= s.charter.Revoked[p.Name]
}

func (s *State) revokesSerial(serial string) bool {
	_, found := slices.BinarySearch(s.charter.Serials, serial)
	return found
}

// Adopted returns the unsigned NodeCert with which the holder of cert requests a renewal. It returns nil if the charter
// has not adopted cert.
func (s *State) Adopted(name string, cert *x509.Certificate) *NodeCert {
	grant, named := s.ownerOf(name)
	if !named || s.charter.Grants[grant].Certificate != sha256.Sum256(cert.Raw) {
		return nil
	}
	return &NodeCert{Cluster: s.cluster, Name: name, Key: KeyOf(cert.PublicKey), Grant: grant}
}

// Role is the status of a certificate's holder in the cluster, regardless of whether the certificate has expired.
type Role int

const (
	Unknown   Role = iota
	Applicant      // has an invitation, but no issuer is known to have admitted it
	Member
)

// Recognize returns the role of p's holder, or Unknown and the reason. Rejecting a forged admission costs at most one
// signature check.
func (s *State) Recognize(p *NodeCert) (Role, error) {
	err := s.checkAdmission(p, fromUntrusted)
	if err == nil || err == ErrUsed { // "revoked" is a more useful error than "already used"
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

// isFirstUse reports whether admitting p would consume a single-use invitation.
func (s *State) isFirstUse(p *NodeCert) bool {
	if IsPattern(s.charter.Grants[p.Grant].Name) {
		return false
	}
	role, _ := s.Recognize(p)
	return role == Applicant
}

// Issue signs a node certificate for the peer that presented an application or an earlier certificate, or reuses one
// that it signed recently. The caller must add the result to the register before it issues the next one.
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
		p.admission = nil // drop the unverified signature; p was admitted because the charter lists its key
	}
	p.until = uint32(min(max(now.Add(s.charter.Lifetime).Unix(), 0), math.MaxUint32))
	p.issuer = key.id()
	p.byECDSA = !key.isEd25519()
	for _, recent := range s.register.certsOf(p.Grant) {
		// Reuse a recent certificate, so that a member that asks often cannot flood the cluster with renewals.
		if age := p.Until().Sub(recent.Until()); compareSlots(recent, &p) == 0 && 0 <= age && age < s.charter.Lifetime/100 {
			return recent, nil
		}
	}
	p.signature, err = sign(issuer, p.tbsCertificate())
	return &p, err
}

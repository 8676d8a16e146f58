package charter

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Why an Editor does not take a decision.
var (
	ErrAdmitted    = errors.New(wiretext.NameAdmitted)
	ErrUnknownName = errors.New("the charter has no node with that name")
)

// Terms are those of an invitation.
type Terms struct {
	Name   string // or a pattern, whose invitation works many times
	Tags   map[string]string
	Until  time.Time
	Issuer bool
	Seeds  []string
}

// Invite adds an invitation. It takes the place of an unused or contested one for the same single name.
//
// Errors: ErrAdmitted, or that the terms are malformed.
func (d *Editor) Invite(t Terms) (Invitation, error) {
	if err := validSeeds(t.Seeds); err != nil {
		return Invitation{}, err
	}
	signer := &x509.Certificate{Raw: d.handovers[len(d.handovers)-1].Authority} // as nodes show it
	i := Invitation{
		Cluster: d.authority.Cluster, Name: t.Name, Seeds: t.Seeds,
		pin: pinOf(signer), secret: (*[secretSize]byte)(randomBytes(secretSize)),
	}
	g := Grant{Name: t.Name, Tags: tagList(t.Tags), Invitation: i.key().Public().(ed25519.PublicKey), Until: t.Until.Unix()}
	if t.Issuer {
		g.Appointed = d.nextStamp()
	}
	return i, d.add(i.Grant(), g)
}

// Admit gives a name to a key without an invitation, as to the first node. It returns what the node applies with.
func (d *Editor) Admit(name string, key Key, tags map[string]string) (*NodeCert, error) {
	p := &NodeCert{Cluster: d.authority.Cluster, Name: name, Key: key, Grant: ID(randomBytes(len(ID{})))}
	return p, d.add(p.Grant, Grant{Name: name, Tags: tagList(tags), Keys: []Key{key}})
}

// Adopt admits the name, key and tags of a valid certificate that this authority or one of Trust has signed. Its node
// renews itself from then on.
//
// Errors: ErrAdmitted, ErrRevoked, or why the certificate is not valid.
func (d *Editor) Adopt(cert *x509.Certificate) error {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	options.Roots.AddCert(d.authority.Certificate)
	for _, der := range d.draft.Trusted {
		if authority, err := x509.ParseCertificate(der); err == nil && !d.state.Retires(authority) {
			options.Roots.AddCert(authority)
		}
	}
	if _, err := cert.Verify(options); err != nil {
		return err
	}
	cluster, name, tags, err := Describe(cert)
	key, serial := KeyOf(cert.PublicKey), cert.SerialNumber.Text(16)
	switch {
	case err != nil:
		return err
	case cluster != d.authority.Cluster || key == nil:
		return fmt.Errorf("the certificate does not belong to a node of cluster %s", d.authority.Cluster)
	case d.draft.Revoked[name] != 0 || slices.Contains(d.draft.Serials, serial):
		return ErrRevoked
	}
	// The lowest stamp, since the certificate is older than any decision. So two copies of the authority that
	// adopt it apart make the same grant, and none lifts a revocation that it does not know of.
	g := Grant{Name: name, Tags: tagList(tags), Stamp: 1, Keys: []Key{key}, Certificate: sha256.Sum256(cert.Raw), Serial: serial}
	if _, taken := d.grantOf(name); taken {
		return ErrAdmitted
	}
	d.insert(ID(g.Certificate[:]), g)
	return nil
}

func (d *Editor) add(id ID, g Grant) error {
	if err := g.validate(); err != nil {
		return err
	}
	if owner, found := d.grantOf(g.Name); found {
		if len(d.keysOf(owner)) == 1 {
			return ErrAdmitted
		}
		d.newKey = true // a machine may have used the earlier invitation, and is about to lose its name
	}
	d.dismiss(g.Name)
	g.Stamp = d.nextStamp()
	d.insert(id, g)
	return nil
}

// grantOf returns the grant that represents a single name, unless it is revoked.
func (d *Editor) grantOf(name string) (grant ID, found bool) {
	var grants []ID
	for _, id := range d.grantsNamed(name) {
		if !IsPattern(name) && !d.draft.isRevoked(id) {
			grants = append(grants, id)
		}
	}
	slices.SortFunc(grants, d.draft.latestFirst)
	return d.draft.ownerAmong(grants, d.keysOf)
}

// keysOf is State.keysOf with the decisions that are not signed yet.
func (d *Editor) keysOf(grant ID) []Key {
	if keys := d.draft.Grants[grant].Keys; len(keys) > 0 {
		return keys
	}
	return d.state.keysOf(grant)
}

// Withdraw ends an invitation, and keeps the nodes that it has admitted.
//
// Issuers enforce the withdrawal of a pattern. That of a single name is enforced by all nodes, which also reject a
// node whose use of the invitation the desk does not know about. So the desk must have the register of all issuers.
//
// Errors: ErrUnknownName, or ErrAdmitted if the invitation is for a single name and has been used.
func (d *Editor) Withdraw(grant ID) error {
	g, known := d.draft.Grants[grant]
	switch {
	case !known:
		return ErrUnknownName
	case len(d.keysOf(grant)) > 0:
		return ErrAdmitted
	case g.isWithdrawn():
		return nil
	}
	g.Closed = !IsPattern(g.Name)
	d.newKey = d.newKey || g.Closed // a machine may be using the invitation just now
	g.Dismissed = d.nextStamp()
	d.draft.Grants[grant] = g
	return nil
}

// dismiss ends the offices of a name. The stamp then stays, however often the name is revoked later.
func (d *Editor) dismiss(name string) {
	for _, id := range d.grantsNamed(name) {
		g := d.draft.Grants[id]
		// Even a former issuer's key can sign a second pass for an invitation, until the charter lists the first key.
		d.allKeys = d.allKeys || g.Appointed != 0
		if g.Appointed > g.Dismissed {
			g.Dismissed = d.nextStamp()
			d.draft.Grants[id] = g
		}
	}
}

// SetIssuer appoints or dismisses a node that was invited by name or adopted.
//
// Errors: ErrUnknownName.
func (d *Editor) SetIssuer(name string, issues bool) error {
	id, found := d.grantOf(name)
	if !found {
		return ErrUnknownName
	}
	if !issues {
		d.dismiss(name)
		return nil
	}
	g := d.draft.Grants[id]
	g.Appointed = d.nextStamp()
	d.draft.Grants[id] = g
	return nil
}

// Revoke ends the invitations and identities of a name or a pattern, and replaces the gossip key. It takes any name,
// since the charter does not know all nodes.
func (d *Editor) Revoke(name string) error {
	if err := validPattern(name); err != nil {
		return err
	}
	d.dismiss(name)
	d.draft.Revoked[name] = d.nextStamp()
	d.newKey = true
	return nil
}

// RevokeSerial rejects one certificate with its renewals, and replaces the gossip key. If the certificate holds a
// name of the charter, that is revoked.
func (d *Editor) RevokeSerial(serial string) error {
	digits := strings.TrimLeft(strings.ToLower(serial), "0")
	if digits == "" || strings.Trim(digits, "0123456789abcdef") != "" {
		return fmt.Errorf("%.80q is not a hexadecimal serial number", serial)
	}
	d.draft.Serials = union(d.draft.Serials, []string{digits}, strings.Compare)
	d.newKey = true
	for id, g := range d.draft.Grants {
		if g.Serial != digits && id != grantOfSerial(digits) {
			continue
		}
		if owner, found := d.grantOf(g.Name); found && owner == id {
			return d.Revoke(g.Name)
		}
	}
	return nil
}

// ReplaceGossipKey gives the next edition a new gossip key.
func (d *Editor) ReplaceGossipKey() { d.newKey = true }

// SetPolicy publishes a policy, and returns the warnings about it. A node's own policy applies beside it.
func (d *Editor) SetPolicy(text []byte) (warnings []string, err error) {
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	if len(bytes.TrimSpace(text)) == 0 {
		return nil, errors.New(`the policy is empty, possibly after a failed copy; to allow everything, use "node:* * *"`)
	}
	if warnings, err = d.authority.CheckPolicy(text); err == nil {
		d.draft.Policy = Policy{d.nextStamp(), text}
	}
	return warnings, err
}

// IgnoreCopies makes nodes ignore their own policy while it has these rules and one is published. The copies of the
// authority's former file would otherwise block each widening.
func (d *Editor) IgnoreCopies(policy []byte) {
	d.draft.Copies = union(d.draft.Copies, []Digest{PolicyDigest(policy)}, Digest.compare)
}

// Trust makes all nodes accept the certificates of a foreign PKI, also those nodes that join by an invitation.
func (d *Editor) Trust(authority *x509.Certificate) {
	d.draft.Trusted = union(d.draft.Trusted, [][]byte{authority.Raw}, bytes.Compare)
}

// KeepTrustOnly ends the trust in all other further authorities. It follows HandOver, since only a new authority can
// take a decision back.
func (d *Editor) KeepTrustOnly(kept []*x509.Certificate) {
	d.draft.Trusted = slices.DeleteFunc(d.draft.Trusted, func(der []byte) bool {
		return !slices.ContainsFunc(kept, func(authority *x509.Certificate) bool { return bytes.Equal(authority.Raw, der) })
	})
}

// SetLifetime sets that of passes, in the first edition.
func (d *Editor) SetLifetime(lifetime time.Duration) { d.draft.Lifetime = lifetime }

// closeAfter is how long the news of an invitation's use may take to reach the authority.
const closeAfter = 24 * time.Hour

// CloseUnused closes the invitations that have expired unused, so that not even a stolen issuer can honour them.
//
// The desk must just have learnt the register of all issuers, and all of them must have been running since the given
// time. Earlier invitations stay as they are: an issuer that has restarted may have been restored from a backup, and
// closing an invitation whose use it has forgotten would evict a node.
func (d *Editor) CloseUnused(issuersRunningSince time.Time) {
	for id, g := range d.draft.Grants {
		unused := !IsPattern(g.Name) && len(d.keysOf(id)) == 0
		witnessed := !g.Stamp.Time().Before(issuersRunningSince)
		if unused && witnessed && time.Since(time.Unix(g.Until, 0)) > closeAfter {
			g.Closed = true
			d.draft.Grants[id] = g
		}
	}
}

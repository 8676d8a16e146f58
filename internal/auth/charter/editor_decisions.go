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

var (
	ErrAdmitted    = errors.New(wiretext.NameAdmitted)
	ErrUnknownName = errors.New("the charter has no node with that name")
)

type Terms struct {
	Name   string // a name, or a pattern for a reusable invitation
	Tags   map[string]string
	Until  time.Time
	Issuer bool
	Seeds  []string
}

// Invite adds an invitation. It replaces an unused or contested invitation for the same single name.
func (d *Editor) Invite(t Terms) (Invitation, error) {
	if err := validSeeds(t.Seeds); err != nil {
		return Invitation{}, err
	}
	signer := &x509.Certificate{Raw: d.handovers[len(d.handovers)-1].Authority} // the CA certificate that nodes will present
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

// Admit assigns a name to a key without an invitation, as is needed for a cluster's first node. It returns the
// unsigned NodeCert with which the node requests its certificate.
func (d *Editor) Admit(name string, key Key, tags map[string]string) (*NodeCert, error) {
	p := &NodeCert{Cluster: d.authority.Cluster, Name: name, Key: key, Grant: ID(randomBytes(len(ID{})))}
	return p, d.add(p.Grant, Grant{Name: name, Tags: tagList(tags), Keys: []Key{key}})
}

// Adopt admits the name, key and tags of a valid certificate that was signed by this CA or by one added with Trust.
// The node then renews its certificate automatically.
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
	// Use the lowest stamp, since the certificate predates all decisions. Two copies of the CA that adopt it
	// independently then create the same grant, and neither can override a revocation that it does not know about.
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
		d.newKey = true // another machine may have used the replaced invitation and learned the gossip key
	}
	d.dismiss(g.Name)
	g.Stamp = d.nextStamp()
	d.insert(id, g)
	return nil
}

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

// keysOf is like State.keysOf, but includes the draft's unsigned decisions.
func (d *Editor) keysOf(grant ID) []Key {
	if keys := d.draft.Grants[grant].Keys; len(keys) > 0 {
		return keys
	}
	return d.state.keysOf(grant)
}

// Withdraw cancels an invitation. Nodes that it has already admitted keep their identities.
//
// Only issuers enforce the withdrawal of a pattern. All nodes enforce the withdrawal of a single name, and will
// reject a node that used the invitation without the Editor's knowledge. The Editor must therefore have merged the
// registers of all issuers.
//
// It returns ErrUnknownName, or ErrAdmitted if the invitation is for a single name and has been used.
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
	// Replace the gossip key, because a machine may be using the invitation to obtain it right now.
	d.newKey = d.newKey || g.Closed
	g.Dismissed = d.nextStamp()
	d.draft.Grants[grant] = g
	return nil
}

func (d *Editor) dismiss(name string) {
	for _, id := range d.grantsNamed(name) {
		g := d.draft.Grants[id]
		// List all enrolled keys in the next edition. Otherwise the dismissed issuer could still sign a second
		// certificate for a used invitation.
		d.allKeys = d.allKeys || g.Appointed != 0
		if g.Appointed > g.Dismissed {
			g.Dismissed = d.nextStamp()
			d.draft.Grants[id] = g
		}
	}
}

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

// Revoke invalidates the invitations and identities of a name or pattern, and replaces the gossip key. It accepts any
// valid name, because the charter does not list every node.
func (d *Editor) Revoke(name string) error {
	if err := validPattern(name); err != nil {
		return err
	}
	d.dismiss(name)
	d.draft.Revoked[name] = d.nextStamp()
	d.newKey = true
	return nil
}

// RevokeSerial revokes one certificate and its renewals, and replaces the gossip key. If the certificate's grant is
// the current one for a name, that name is revoked too.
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

func (d *Editor) ReplaceGossipKey() { d.newKey = true }

// SetPolicy publishes a policy and returns any warnings about it. A node's local policy applies in addition to the
// published one, except as described at IgnoreCopies.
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

// IgnoreCopies makes nodes ignore their local policy if it has the same rules as policy and a policy has been
// published. Otherwise, leftover copies of the CA's former policy file would block every rule that the published
// policy adds.
func (d *Editor) IgnoreCopies(policy []byte) {
	d.draft.Copies = union(d.draft.Copies, []Digest{PolicyDigest(policy)}, Digest.compare)
}

// Trust makes all nodes, including those that joined by invitation, accept certificates signed by the CA of an
// external PKI.
func (d *Editor) Trust(authority *x509.Certificate) {
	d.draft.Trusted = union(d.draft.Trusted, [][]byte{authority.Raw}, bytes.Compare)
}

// KeepTrustOnly removes every CA that was added with Trust, except those in kept. Call it after HandOver, because
// only a new CA can undo a decision.
func (d *Editor) KeepTrustOnly(kept []*x509.Certificate) {
	d.draft.Trusted = slices.DeleteFunc(d.draft.Trusted, func(der []byte) bool {
		return !slices.ContainsFunc(kept, func(authority *x509.Certificate) bool { return bytes.Equal(authority.Raw, der) })
	})
}

// SetLifetime sets the validity period of node certificates. Call it before signing the first edition.
func (d *Editor) SetLifetime(lifetime time.Duration) { d.draft.Lifetime = lifetime }

// closeAfter is how long after its expiry an invitation can be closed. It allows time for the CA to learn that the
// invitation was used.
const closeAfter = 24 * time.Hour

// CloseUnused closes the single-name invitations that expired unused more than a day ago, so that not even a
// compromised issuer can accept them.
//
// The caller must have just merged the registers of all issuers. Invitations created before issuersRunningSince are
// left open, because an issuer that restarted from a backup may have forgotten that they were used. Closing a used
// invitation would evict its node.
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

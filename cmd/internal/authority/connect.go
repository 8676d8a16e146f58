package authority

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/cmd/internal/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/await"
)

// Link leads to a node: a local agent, or the command's own.
type Link interface {
	Charter(context.Context, api.CharterCall) (api.CharterAnswer, error)
	Examine(context.Context, doctor.Query) (doctor.View, error)
}

// publisher is a node that has proved who it is. A charter has the gossip key, so no other gets one.
type publisher struct {
	Link
	issued.Certificate
}

// Connect compares the CA's charter with the cluster's, through those of the links that belong to the cluster, and
// stores what it learns. It publishes nothing. If no link belongs to the cluster or answers, the office is offline.
//
// Errors: the CA has been replaced, or the charter cannot be signed.
func (o *Office) Connect(ctx context.Context, links ...Link) error {
	ctx, cancel := await.Share(ctx, 0.5) // the rest is for the publication
	defer cancel()
	var failure error
	for _, link := range links {
		attempt, cancel := await.Share(ctx, 0.5)
		p, err := o.identify(attempt, link)
		cancel()
		if err == nil {
			o.publishers = append(o.publishers, p)
		}
		failure = cmp.Or(failure, err)
	}
	if len(o.publishers) > 0 {
		failure = o.dropPublishers(o.isRevoked)
	}
	if failure == nil {
		failure = o.ask(ctx, api.CharterCall{Step: api.StepRead})
	}
	if failure == nil {
		failure = o.checkInformants()
	}
	if o.desk.State().Retires(o.signer.Certificate()) {
		return o.replaced()
	}
	if failure != nil {
		o.GoOffline(failure)
		return nil
	}
	o.oldLists = o.cluster.Revoked
	if err := o.compare(o.cluster.Bundle); err != nil {
		return err
	}
	if err := o.dropPublishers(o.isShutOut); err != nil {
		o.GoOffline(err)
	}
	return nil
}

// checkInformants fails if the command's own node has reached only nodes that the CA has revoked. That node may not
// know of the revocation, and a revoked node lists all others as failed.
func (o *Office) checkInformants() error {
	var revoked []string
	for _, m := range o.members() {
		cert, err := issued.Parse(m.Certificate)
		switch {
		case m.Status != stateAlive:
		case err == nil && o.desk.State().Revokes(cert.Name, cert.Serial):
			revoked = append(revoked, m.Name)
		case m.Confirmed, m.Earlier:
			return nil
		}
	}
	if len(revoked) == 0 || o.cluster.Self.Status != "" {
		return nil
	}
	return api.NewFault(api.CodeRefused, "", fmt.Sprintf(
		"the command reached only %s, which the CA has revoked; pass --join the address of another server", display.Some(revoked)), identity.ErrRevoked)
}

// InUseAt reports whether a node says that its cluster has a charter.
func InUseAt(ctx context.Context, link Link) bool {
	answer, err := link.Charter(ctx, api.CharterCall{Step: api.StepIdentify})
	return err == nil && len(answer.Bundle) > 0
}

// GoOffline says why the office reaches no node.
func (o *Office) GoOffline(why error) {
	o.publishers, o.offline = nil, why
	o.cluster, o.inForce, o.pending = api.CharterAnswer{}, nil, nil
}

// Offline returns why the office reaches no node, or nil.
func (o *Office) Offline() error { return o.offline }

func (o *Office) learn(bundle []byte) {
	if err := o.desk.Learn(bundle); err != nil {
		o.say("warning: some of the cluster's state was not merged: %s", display.Line(err.Error()))
	}
}

func (o *Office) identify(ctx context.Context, link Link) (publisher, error) {
	call := api.CharterCall{Step: api.StepIdentify, Nonce: rand.Text()}
	answer, err := link.Charter(ctx, call)
	if err != nil {
		return publisher{}, err
	}
	_ = o.desk.Learn(answer.Bundle) // the check below fails if something that it needs was rejected
	cert, err := issued.Parse(answer.Self.Certificate)
	if err == nil {
		err = cmp.Or(checkProof(cert.X509, call.Challenge(), answer.Proof), o.checkOrigin(cert))
	}
	// The invitation that has taken the node's name may be a pending one, which the comparison discards.
	if err != nil && err != charter.ErrSuperseded {
		return publisher{}, api.NewFault(api.CodeRefused, "", fmt.Sprintf(
			"%.80q is not a node of the CA in %s (%v); select another node with --agent or --context, or another CA with --ca", answer.Self.Name, o.dir, err), err)
	}
	return publisher{link, cert}, nil
}

func checkProof(cert *x509.Certificate, challenge, proof []byte) error {
	algorithm := x509.PureEd25519
	if cert.PublicKeyAlgorithm == x509.ECDSA {
		algorithm = x509.ECDSAWithSHA256
	}
	if cert.CheckSignature(algorithm, challenge, proof) != nil {
		return errors.New("it does not have the private key for its certificate")
	}
	return nil
}

// checkOrigin returns nil if a certificate is one of this cluster. One that renews itself may have expired, since the
// command may be about to appoint the issuer that it waits for.
func (o *Office) checkOrigin(cert issued.Certificate) error {
	known := o.desk.State()
	if pass, err := charter.NodeCertOf(cert.X509); err == nil {
		_, err = known.Check(pass)
		return err
	}
	if known.Adopted(cert.Name, cert.X509) != nil {
		return nil
	}
	trusted, _ := known.Authorities(append(o.furtherAuthorities(), o.signer.Certificate()))
	switch {
	case !slices.ContainsFunc(trusted, func(a *x509.Certificate) bool { return cert.X509.CheckSignatureFrom(a) == nil }):
		return fmt.Errorf("its certificate is not signed by any CA in %s", o.file(identity.FileAuthority))
	case time.Now().After(cert.X509.NotAfter):
		return identity.ErrExpired
	}
	return nil
}

// furtherAuthorities returns the certificates of ca.crt beside the authority's own.
func (o *Office) furtherAuthorities() (further []*x509.Certificate) {
	text, _ := o.readFile(identity.FileAuthority) // the signer has come from it
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && !cert.Equal(o.signer.Certificate()) {
			further = append(further, cert)
		}
	}
	return further
}

func (o *Office) isRevoked(p publisher) bool { return o.desk.State().Revokes(p.Name, p.Serial) }

func (o *Office) isShutOut(p publisher) bool {
	return o.isRevoked(p) || o.checkOrigin(p.Certificate) != nil
}

// dropPublishers keeps the gossip key from the nodes that the charter rejects. It fails if that leaves none.
func (o *Office) dropPublishers(rejected func(publisher) bool) error {
	if len(o.publishers) == 0 {
		return nil
	}
	first := o.publishers[0].Name
	o.publishers = slices.DeleteFunc(o.publishers, rejected)
	if len(o.publishers) > 0 {
		return nil
	}
	return api.NewFault(api.CodeRefused, "", fmt.Sprintf(
		`cannot publish through %s, because the change revokes that node and it must not get the new gossip key; `+
			`select another node with --join HOST, --agent or --context`, first), trust.ErrRevokesPublisher)
}

// ask takes a step through the first publisher, and keeps the answer.
func (o *Office) ask(ctx context.Context, call api.CharterCall) error {
	if o.offline != nil {
		return o.offline
	}
	answer, err := o.publishers[0].Charter(ctx, call)
	if err == nil {
		o.cluster = answer
	}
	return err
}

// members returns those of the latest answer.
func (o *Office) members() []trust.Report {
	if o.cluster.Self.Status == "" {
		return o.cluster.Nodes
	}
	return append([]trust.Report{o.cluster.Self}, o.cluster.Nodes...)
}

// certificates returns the valid ones of the members, and that of the command's own node unless it is temporary.
func (o *Office) certificates() (all []issued.Certificate) {
	reports := slices.Clone(o.cluster.Nodes)
	if self := o.cluster.Self; self.Status != "" || !strings.HasPrefix(self.Name, issued.CredentialPrefix) {
		reports = append(reports, self)
	}
	for _, r := range reports {
		if cert, err := issued.Parse(r.Certificate); err == nil {
			all = append(all, cert)
		}
	}
	return all
}

func (o *Office) confirmedIssuers() (count int) {
	members := o.members()
	for _, name := range o.desk.State().Issuers() {
		if slices.ContainsFunc(members, func(r trust.Report) bool { return r.Name == name && r.Confirmed }) {
			count++
		}
	}
	return count
}

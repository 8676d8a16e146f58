package authority

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/cmd/internal/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// Adopt commits a charter for a running cluster that is run by files. If that has issuers, it admits the certificates
// of the members, of the caller and of the record, which then renew themselves. It can be repeated.
func (o *Office) Adopt(ctx context.Context, issuers []string) (Outcome, error) {
	if err := o.askAll(ctx); err != nil {
		return Outcome{}, err
	}
	if err := o.takeOldRevocations(); err != nil {
		return Outcome{}, err
	}
	for _, further := range o.furtherAuthorities() {
		o.desk.Trust(further)
	}
	var adopted []string
	if len(issuers)+len(o.desk.State().Issuers()) > 0 {
		adopted = o.adoptCertificates()
	}
	if err := o.setIssuers(issuers, true); err != nil {
		return Outcome{}, err
	}
	if err := o.adoptPolicy(ctx); err != nil {
		return Outcome{}, err
	}
	isFirst := !o.desk.State().Exists()
	outcome, err := o.commit(ctx)
	if err == nil {
		o.sayAdopted(adopted, isFirst)
	}
	return outcome, err
}

// askAll fails unless each live member has answered, and can take a charter. The desk learns what they know.
func (o *Office) askAll(ctx context.Context) error {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	if err := o.ask(ctx, api.CharterCall{Step: api.StepPublish}); err != nil {
		return fmt.Errorf("nothing was changed, because the cluster must be reachable for this command: %w", err)
	}
	if err := o.compare(o.cluster.Bundle); err != nil {
		return err
	}
	var earlier, silent []string
	for _, m := range o.members() {
		switch {
		case m.Earlier:
			earlier = append(earlier, m.Name)
		case m.Error != "":
			silent = append(silent, fmt.Sprintf("%s (%s)", m.Name, m.Error))
		}
	}
	switch {
	case len(earlier) > 0:
		return api.NewFault(api.CodeRefused, "", "nothing was changed, because nodes that run an older release would be locked out; first upgrade "+display.Some(earlier), nil)
	case len(silent) > 0:
		return api.NewFault(api.CodeNoReply, "", fmt.Sprintf("nothing was changed, because some members did not respond: %s; try again, or stop or revoke them", display.Some(silent)), nil)
	}
	return nil
}

// byFiles returns those of the certificates that are valid and do not renew themselves, the first of each name.
func (o *Office) byFiles(certs []issued.Certificate) (found []issued.Certificate) {
	known := o.desk.State()
	seen := make(map[string]bool)
	for _, cert := range certs {
		renews := charter.IsNodeCert(cert.X509) || known.Adopted(cert.Name, cert.X509) != nil
		if !seen[cert.Name] && !renews && !known.Revokes(cert.Name, cert.Serial) && time.Now().Before(cert.X509.NotAfter) {
			found = append(found, cert)
		}
		seen[cert.Name] = true
	}
	return found
}

// adoptCertificates prefers the certificate that a node uses to the latest one of the record.
func (o *Office) adoptCertificates() (adopted []string) {
	for _, cert := range o.byFiles(slices.Concat(o.certificates(), o.recorded())) {
		switch err := o.desk.Adopt(cert.X509); {
		case err == nil:
			adopted = append(adopted, cert.Name)
		case errors.Is(err, charter.ErrRevoked):
		case errors.Is(err, charter.ErrAdmitted):
			o.say(`warning: the certificate %s of %s was not adopted, because that name has another certificate; if it is in use, run "parley ca revoke %[2]s" and "parley ca invite %[2]s"`, cert.Serial, cert.Name)
		default:
			o.say("warning: %s was not adopted: %v; if another CA signed it, append that CA's certificate to %s and repeat the command", cert.Name, err, o.file(identity.FileAuthority))
		}
	}
	slices.Sort(adopted)
	return adopted
}

func (o *Office) sayAdopted(adopted []string, isFirst bool) {
	switch {
	case len(adopted) > 0:
		o.say(`adopted, and renewed automatically from now on: %s; they stay valid until they are revoked, so review "parley ca list"`, display.Some(adopted))
	case len(o.desk.State().Issuers()) == 0:
		o.say("without an --issuer, the charter contains only the policy, the revocations and the gossip key; certificates are renewed as before")
		return
	}
	if !o.record.Complete {
		o.say("%s has an incomplete log of its certificates; to adopt an offline node, repeat the command when it is back. To adopt a person's certificate, repeat it with their --context", o.dir)
	}
	if isFirst {
		o.say("programs built with older releases can no longer join")
	}
}

// adoptPolicy publishes the authority's file "policy" if that changes nothing at any live member.
func (o *Office) adoptPolicy(ctx context.Context) error {
	path := o.file(identity.FilePolicy)
	text, err := o.readFile(identity.FilePolicy)
	if err != nil || len(o.Policy()) > 0 {
		return err
	}
	var want string
	if len(text) > 0 {
		want = charter.PolicyDigest(text).Short()
	}
	switch differing := o.withOtherPolicy(ctx, want); {
	case len(differing) > 0:
		o.say(`warning: no policy was published, because %s could not be confirmed as the policy of %s; each node keeps its own, and invited nodes have none until you run "parley ca policy FILE"`,
			path, display.Some(differing))
	case len(text) > 0:
		o.say("published %s, the policy of all live members; it now also applies to offline nodes", path)
		return o.keepPolicy(path, text)
	}
	return nil
}

// withOtherPolicy returns the live members that do not report that digest of their own policy.
func (o *Office) withOtherPolicy(ctx context.Context, digest string) (names []string) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	view, _ := o.publishers[0].Examine(ctx, doctor.Query{Gather: true}) // then none has reported
	for _, m := range o.members() {
		r := view.Reports[m.Name].Report
		if m.Status == stateAlive && (r == nil || r.Trust == nil || r.Trust.LocalPolicy != digest) {
			names = append(names, m.Name)
		}
	}
	return names
}

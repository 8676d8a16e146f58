package authority

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/text/display"
)

// The charter that replaces a CA is written to the new directory, then to the old one, and only then published. After a
// crash, the command repeats Replace if the old CA is still active, and otherwise calls FinishReplacing on the new
// directory.

// Replace hands over to a new CA. open creates that CA, or opens the one from an earlier attempt.
func (ed *Editor) Replace(ctx context.Context, open func(cluster string, cfg pki.AuthorityConfig) (*Editor, error)) (Outcome, error) {
	if err := ed.askAll(ctx); err != nil {
		return Outcome{}, err
	}
	if err := ed.begin(); err != nil {
		return Outcome{}, err
	}
	if dependent := ed.dependents(ed.certificates()); len(dependent) > 0 {
		return Outcome{}, usage("nothing was changed, because that would lock out %s, whose certificates depend on the old CA; "+
			`adopt them with "parley ca adopt --issuer NAME", or revoke them. If they come from your own PKI, append its certificate to %s`,
			display.Some(dependent), ed.file(pki.FileAuthority))
	}
	var cfg pki.AuthorityConfig
	if ed.signer.Certificate().PublicKeyAlgorithm == x509.ECDSA {
		cfg.Key = pki.P256
	}
	next, err := open(ed.signer.Cluster(), cfg)
	if err != nil {
		return Outcome{}, err
	}
	defer next.Close()
	signed, err := ed.handOver(next)
	if err != nil {
		return Outcome{}, err
	}
	ed.reportReplaced(next.dir)
	ed.dir = next.dir
	return ed.publish(ctx, signed), nil
}

// dependents returns the names whose certificates become invalid if this CA is replaced, because no other CA in ca.crt
// has signed them.
func (ed *Editor) dependents(certs []issued.Certificate) (names []string) {
	kept := ed.extraCAs()
	for _, cert := range ed.manuallyIssued(certs) {
		if !slices.ContainsFunc(kept, func(a *x509.Certificate) bool { return cert.X509.CheckSignatureFrom(a) == nil }) {
			names = append(names, cert.Name)
		}
	}
	return names
}

func (ed *Editor) handOver(next *Editor) (signed []byte, err error) {
	if !next.isUnused() && !next.succeeds(ed.signer) {
		return nil, usage("nothing was changed: %s contains a CA that is in use; specify a new directory", next.dir)
	}
	if err := ed.draft.HandOver(next.signer.Signer()); err != nil {
		return nil, usage("nothing was changed: %v; specify a new directory", err)
	}
	ed.merge(next.draft.State().MissingFrom(nil).Encode())
	ed.draft.KeepTrustOnly(ed.extraCAs())
	if signed, err = ed.sign(); err != nil {
		return nil, err
	}
	if err := ed.dropPublishers(ed.isRejected); err != nil {
		return nil, err
	}
	if err := next.store(signed); err != nil {
		return nil, err
	}
	if err := ed.copyRecords(next); err != nil {
		return nil, api.NewFault(api.CodeStorage, "", fmt.Sprintf("nothing was published, because the records could not be copied: %v; repeat the command", err), err)
	}
	if err := ed.store(ed.draft.State().MissingFrom(nil).Public().Encode()); err != nil { // the old directory must not get the new gossip key
		ed.notice("warning: cannot write to %s; it will learn only from the cluster that it has been replaced", ed.dir)
	}
	return signed, nil
}

func (ed *Editor) succeeds(old *pki.Authority) bool {
	return ed.draft.State().Retires(old.Certificate())
}

// copyRecords copies the files that "parley ca issue" and later invitations need. Revocations are in the charter.
func (ed *Editor) copyRecords(next *Editor) error {
	var authorities []byte
	for _, cert := range slices.Insert(ed.extraCAs(), 0, next.signer.Certificate()) {
		authorities = append(authorities, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	if err := fsutil.WriteFileForOwner(next.file(pki.FileAuthority), 0o644, authorities); err != nil {
		return err
	}
	for _, name := range []string{fileSeeds, pki.FilePolicy} {
		text, err := ed.readFile(name)
		if len(text) > 0 {
			err = fsutil.WriteFileForOwner(next.file(name), 0o644, text)
		}
		if err != nil {
			return err
		}
	}
	for _, name := range ed.record.Names() {
		for _, cert := range ed.record.Of(name) {
			if next.record.Has(cert.Serial) {
				continue
			}
			if err := issued.Add(next.dir, cert.X509); err != nil {
				return err
			}
		}
	}
	return nil
}

func (ed *Editor) reportReplaced(dir string) {
	ed.notice("%s is the new CA: back it up, and from now on pass --ca %s or set PARLEY_CA_CA. %s and its copies are no longer valid", dir, display.Word(dir), ed.dir)
	if away := ed.dependents(slices.Concat(ed.certificates(), ed.recorded())); len(away) > 0 {
		ed.notice(`warning: not adopted, and now rejected: %s; readmit each with "parley ca invite NAME"`, display.Some(away))
	}
	if !ed.record.Complete {
		ed.notice(`any certificate from the old CA that "parley ca list" does not show is now rejected`)
	}
	trusted, _ := ed.draft.State().Authorities(nil)
	for _, extra := range trusted {
		if !extra.Equal(ed.draft.Authority()) {
			ed.notice("the charter still trusts the additional CA %.80q", extra.Subject)
		}
	}
	ed.notice(`if the old CA was stolen, check "parley ca list" and "parley ca policy"; if they show a change that you did not make, create a new cluster`)
}

func (ed *Editor) FinishReplacing(ctx context.Context, old *pki.Authority) (Outcome, error) {
	if !ed.succeeds(old) {
		return Outcome{}, usage("the CA has already been replaced, but not by the one in %s; specify the current CA with --ca", ed.dir)
	}
	ed.notice("%s is already the new CA", ed.dir)
	return ed.commit(ctx)
}

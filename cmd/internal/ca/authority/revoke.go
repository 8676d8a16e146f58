package authority

import (
	"context"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// Revoke revokes the given names, patterns and serial:SERIAL subjects, rotates the gossip key, and publishes the
// charter. An unknown name must be written as node:NAME.
func (ed *Editor) Revoke(ctx context.Context, subjects []string) (Outcome, error) {
	if err := ed.begin(); err != nil {
		return Outcome{}, err
	}
	rows := ed.List()
	known := namesOf(rows)
	for _, m := range ed.members() {
		known = append(known, m.Name)
	}
	for _, subject := range subjects {
		if !strings.Contains(subject, ":") && !slices.Contains(known, subject) {
			return Outcome{}, ed.unknownSubject(subject, known)
		}
		if err := ed.revoke(subject); err != nil {
			return Outcome{}, usage("nothing was revoked: %v", err)
		}
	}
	ed.draft.ReplaceGossipKey()
	issuers := ed.draft.State().Issuers()
	outcome, err := ed.commit(ctx)
	if err != nil {
		return outcome, err
	}
	rows = ed.List()
	for _, subject := range subjects {
		ed.reportNotRevoked(strings.TrimPrefix(subject, "node:"), rows)
	}
	ed.reportLostIssuers(issuers)
	return outcome, nil
}

func (ed *Editor) reportLostIssuers(former []string) {
	remaining := ed.draft.State().Issuers()
	for _, name := range former {
		switch {
		case slices.Contains(remaining, name):
		case len(remaining) > 0:
			ed.notice(`%s was an issuer; to give its replacement that role, run "parley ca invite %s %[1]s"`, name, flagsOf(ed.formerTerms(name)))
		case ed.offline != nil:
			ed.notice(`if %s was the only server, rebuild it now with "parley init %[1]s" and the original flags, which also applies this change`, name)
		}
	}
	if len(former) > 0 {
		ed.warnWithoutIssuer()
	}
}

func (ed *Editor) unknownSubject(subject string, known []string) error {
	if ed.offline != nil {
		return usage("nothing was revoked: %s lists no node or invitation named %.80q, and the cluster was not queried%s", ed.dir, subject,
			suggest.Hint(subject, known, "add --join HOST, or use node:NAME to revoke the name anyway"))
	}
	if charter.IsPattern(subject) {
		return usage("nothing was revoked: there is no invitation for %.80q%s", subject, suggest.Hint(subject, known, `"parley ca list" shows the patterns`))
	}
	return usage("nothing was revoked: no node or invitation is named %.80q%s", subject,
		suggest.Hint(subject, known, `"parley ca list" shows the names, and node:NAME revokes an unlisted name`))
}

func (ed *Editor) revoke(subject string) error {
	if serial, ok := strings.CutPrefix(subject, "serial:"); ok {
		return ed.draft.RevokeSerial(serial)
	}
	return ed.draft.Revoke(strings.TrimPrefix(subject, "node:"))
}

func (ed *Editor) oldRevocations() (entries []string, err error) {
	text, err := ed.readFile(pki.FileRevoked)
	c := ed.draft.State().Charter()
	for _, entry := range slices.Concat(words(text), ed.signer.Revoked(ed.oldLists)) {
		has := c.Revoked[strings.TrimPrefix(entry, "node:")] != 0
		if serial, ok := strings.CutPrefix(entry, "serial:"); ok {
			serial = strings.TrimLeft(strings.ToLower(serial), "0")
			entry = "serial:" + serial
			_, has = slices.BinarySearch(c.Serials, serial)
		}
		if !has {
			entries = append(entries, entry)
		}
	}
	slices.Sort(entries)
	return slices.Compact(entries), err
}

// importOldRevocations imports each entry only once, so a name that is invited again stays admitted.
func (ed *Editor) importOldRevocations() error {
	entries, err := ed.oldRevocations()
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if line, err := pki.RevokedLine(entry); err != nil || line != entry || ed.revoke(entry) != nil {
			return usage("nothing was changed: %s contains %.80q, which is neither node:NAME nor serial:SERIAL; correct that line", ed.file(pki.FileRevoked), entry)
		}
	}
	if len(entries) > 0 {
		ed.notice("the charter now includes the revocation of %s", display.Some(entries))
	}
	return nil
}

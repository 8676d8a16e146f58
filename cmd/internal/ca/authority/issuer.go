package authority

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/text/suggest"
)

func (ed *Editor) SetIssuers(ctx context.Context, names []string, issue bool) (Outcome, error) {
	if err := ed.begin(); err != nil {
		return Outcome{}, err
	}
	if err := ed.setIssuers(names, issue); err != nil {
		return Outcome{}, err
	}
	outcome, err := ed.commit(ctx)
	if err == nil {
		ed.warnWithoutIssuer()
	}
	return outcome, err
}

func (ed *Editor) setIssuers(names []string, issue bool) error {
	for _, name := range names {
		if ed.draft.SetIssuer(name, issue) != nil {
			return usage("nothing was changed: %s", ed.whyNotEligible(name))
		}
	}
	return nil
}

func (ed *Editor) whyNotEligible(name string) string {
	rows := ed.List()
	names := namesOf(rows)
	switch i := slices.Index(names, name); {
	case i < 0 && ed.offline != nil:
		return fmt.Sprintf("%s lists no node named %.80q, and the cluster was not queried; add --join HOST", ed.dir, name)
	case i < 0:
		return fmt.Sprintf("no node is named %.80q%s", name, suggest.Hint(name, names, `"parley ca list" shows the names`))
	case rows[i].State == stateRevoked, rows[i].State == stateExpired:
		return fmt.Sprintf("%s is %s; choose another node", name, rows[i].State)
	case rows[i].Files:
		return fmt.Sprintf(`%s has a manually issued certificate; adopt and appoint it with "parley ca adopt --issuer %[1]s"`, name)
	}
	return fmt.Sprintf("an issuer needs an individual invitation, but %s joined with a pattern; choose another node", name)
}

func (ed *Editor) warnWithoutIssuer() {
	switch known := ed.draft.State(); {
	case len(known.Issuers()) > 0:
	case ed.offline != nil:
		ed.notice(`%s lists no other issuer, but the cluster was not queried; "parley ca list --join HOST" shows its issuers`, ed.dir)
	default:
		ed.notice(`warning: no issuer is left, so no node can join, and all certificates expire within %d days; appoint one with "parley ca issuer NAME"`,
			known.Charter().Lifetime/(24*time.Hour))
	}
}

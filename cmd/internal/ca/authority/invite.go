package authority

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Request asks for one invitation for each name.
//
// A new invitation inherits settings from an earlier one for the same pattern, or from an unused one for the same name.
// It inherits the tags if the request has none, and the issuer role if the request sets neither Issuer nor NoIssuer.
type Request struct {
	charter.Terms          // Name is unused, and Seeds holds only those that the user specified
	NoIssuer      bool     // the user explicitly declined the issuer role
	Names         []string // names or patterns
	Reached       []string // the addresses through which the command reached the cluster
}

func (ed *Editor) Invite(ctx context.Context, r Request) ([]charter.Invitation, Outcome, error) {
	if err := ed.begin(); err != nil {
		return nil, Outcome{}, err
	}
	if len(ed.draft.State().Issuers()) == 0 {
		return nil, Outcome{}, ed.noIssuer()
	}
	before := ed.draft.State().List(time.Now())
	invitations, err := ed.invite(r)
	if err != nil {
		return nil, Outcome{}, err
	}
	outcome, err := ed.commit(ctx)
	if err != nil {
		return nil, outcome, err
	}
	if outcome.Unpublished == nil && ed.confirmedIssuers() == 0 {
		ed.notice(`warning: no issuer responded, so no node can join until one of %s is back; to appoint another, run "parley ca issuer NAME"`, display.Some(ed.draft.State().Issuers()))
	}
	for _, name := range r.Names {
		if charter.IsPattern(name) {
			ed.reportPatternScope(name, before)
		}
	}
	ed.reportDefaultRights()
	return invitations, outcome, nil
}

func (ed *Editor) reportDefaultRights() {
	if len(ed.Policy()) > 0 {
		return
	}
	condition := "no policy is published, so"
	if ed.offline != nil {
		condition = "unless the cluster has a policy,"
	}
	ed.notice("%s a new node may send anything, dial every port, and receive a share of any group's\n"+
		`jobs and connections; restrict that with "parley ca policy FILE"`, condition)
	if copied, _ := ed.readFile(pki.FilePolicy); len(copied) > 0 {
		ed.notice(`warning: an invited node does not get a copy of %s, and accepts all messages from members until you publish it with "parley ca policy %[1]s"`, ed.file(pki.FilePolicy))
	}
}

func (ed *Editor) noIssuer() error {
	if ed.offline == nil {
		return usage(`an invitation requires an issuer, and the cluster has none; appoint one with "parley ca issuer NAME"`)
	}
	return usage("an invitation requires an issuer, but %s lists none, and the cluster was not queried; add --join HOST with the address of a running server", ed.dir)
}

func (ed *Editor) invite(r Request) (invitations []charter.Invitation, err error) {
	rows := ed.List()
	listed := make(map[string]bool)
	for _, name := range r.Names {
		if listed[name] {
			return nil, usage("no invitation was created: %.80q is listed twice", name)
		}
		listed[name] = true
		if err := ed.checkFree(name, rows); err != nil {
			return nil, usage("no invitation was created: %v", err)
		}
	}
	seeds, err := ed.chooseSeeds(r.Seeds, r.Reached)
	if err != nil {
		return nil, err
	}
	for _, name := range r.Names {
		terms := ed.termsFor(name, r)
		terms.Seeds = seeds
		invitation, err := ed.draft.Invite(terms)
		if err != nil {
			return nil, usage("no invitation was created: %v", err)
		}
		invitations = append(invitations, invitation)
	}
	ed.rememberSeeds(r.Seeds)
	return invitations, nil
}

// checkFree fails if an invitation would take a name from the machine that has it. rows must be sorted.
func (ed *Editor) checkFree(name string, rows []Row) error {
	if !charter.IsPattern(name) {
		rows = rowsNamed(rows, name)
	}
	next := fmt.Sprintf(`choose another name, or first run "parley ca revoke %s", which evicts the machine that has it`, name)
	for _, row := range rows {
		switch {
		case !charter.Matches(name, row.Name):
		case charter.IsPattern(name):
			if row.Files && row.holdsName() {
				return fmt.Errorf(`anyone with the invitation for %s could impersonate %s, which has a manually issued certificate; choose another pattern, or first run "parley ca adopt"`, name, row.Name)
			}
		case row.holdsName() && ed.offline != nil:
			return fmt.Errorf("according to %s, a node named %s already exists; %s", ed.dir, name, next)
		case row.holdsName():
			return fmt.Errorf("a node named %s already exists; %s", name, next)
		case row.isUnused() && ed.confirmedIssuers() == 0:
			return fmt.Errorf("%s has an invitation, and no issuer could be reached to check whether it was used; add --join HOST with an issuer's address, %s", name, next)
		case row.State == string(charter.Invited):
			ed.notice("this replaces the earlier invitation for %s", name)
		}
	}
	return nil
}

package authority

import (
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Inviting or revoking a pattern, or a name that matches one, can affect more or fewer nodes than the user expects. The
// functions in this file warn about that.

// reportPatternScope reports the revoked names that a new pattern invitation readmits, and the earlier invitations
// that stay open. before lists the charter without the new invitation.
func (ed *Editor) reportPatternScope(pattern string, before []charter.Entry) {
	var readmitted []string
	for _, e := range before {
		isNode := !charter.IsPattern(e.Name) && !strings.HasPrefix(e.Name, "serial:")
		switch {
		case e.Condition == charter.Revoked && isNode && charter.Matches(pattern, e.Name):
			readmitted = append(readmitted, e.Name)
		case e.Condition == charter.Invited && e.Name == pattern:
			ed.notice(`an earlier invitation for %s stays open until %s; to withdraw it and keep its nodes, run "parley ca withdraw %s%s"`,
				pattern, e.Until.UTC().Format(time.DateOnly), invitationPrefix, shortID(e.Grant))
		}
	}
	if len(readmitted) > 0 {
		ed.notice(`warning: the new invitation for %s readmits revoked names; to keep them out, run "parley ca revoke %s"`, pattern, strings.Join(readmitted, " "))
	}
}

func (ed *Editor) reportNotRevoked(revoked string, rows []Row) {
	var wider, narrower, nodes, invited []string
	for _, row := range rows {
		isOpen := row.State == string(charter.Invited)
		switch {
		case row.State == stateRevoked:
		case isOpen && charter.Matches(row.Name, revoked):
			wider = append(wider, row.Name)
		case !charter.Matches(revoked, row.Name):
		case charter.IsPattern(row.Name):
			narrower = append(narrower, row.Name)
		case row.holdsName():
			nodes = append(nodes, row.Name)
		case isOpen:
			invited = append(invited, row.Name)
		}
	}
	for _, pattern := range slices.Compact(wider) {
		ed.notice(`the invitation for %s still works for other machines; if %s had a copy, withdraw it with "parley ca withdraw '%[1]s'", which keeps the nodes that have joined`, pattern, revoked)
	}
	for _, pattern := range slices.Compact(narrower) {
		ed.notice(`not revoked: the separate pattern %s and its nodes; to evict them, run "parley ca revoke '%[1]s'"`, pattern)
	}
	if len(nodes) > 0 {
		ed.notice("not revoked, because they did not join with an invitation for %s: %s", revoked, display.Some(nodes))
	}
	if len(invited) > 0 {
		ed.notice("not revoked, because they have their own open invitations: %s", display.Some(invited))
	}
}

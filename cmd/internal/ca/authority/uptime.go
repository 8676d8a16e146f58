package authority

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/trust"
)

// issuersRunningSince returns the latest start time of any issuer. known is false unless all issuers have reported
// theirs.
func (ed *Editor) issuersRunningSince() (since time.Time, known bool) {
	members, issuers := ed.members(), ed.draft.State().Issuers()
	for _, name := range issuers {
		i := slices.IndexFunc(members, func(r trust.Report) bool { return r.Name == name })
		if i < 0 || !members[i].Confirmed {
			return time.Time{}, false
		}
		if members[i].Started.After(since) {
			since = members[i].Started
		}
	}
	return since, len(issuers) > 0
}

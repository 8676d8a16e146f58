package doctor

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// invitations is what the examining node's charter records about how nodes were invited.
type invitations struct {
	named    map[string]bool
	patterns []string
}

func invitationsOf(state *charter.State, now time.Time) invitations {
	all := invitations{named: make(map[string]bool)}
	for _, entry := range state.List(now) {
		switch {
		case entry.Condition == charter.Revoked:
		case charter.IsPattern(entry.Name):
			all.patterns = append(all.patterns, entry.Name)
		default:
			all.named[entry.Name] = true
		}
	}
	return all
}

func (e *evidence) patternOf(node string) string {
	if e.invited.named[node] {
		return ""
	}
	for _, pattern := range e.invited.patterns {
		if charter.Matches(pattern, node) {
			return pattern
		}
	}
	return ""
}

func (e *evidence) isOfPattern(node string) bool { return e.patternOf(node) != "" }

package cli

import (
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/expiry"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// certificateLeft is like lifeLeft, but does not highlight a certificate that is being renewed on schedule.
func certificateLeft(from, until time.Time, t *status.Trust) (text, colour string) {
	text, colour = lifeLeft(from, until)
	if t != nil && t.Renews && !t.Overdue && time.Now().Before(until) {
		colour = plain
	}
	return text, colour
}

// trustRows leaves its texts unescaped, because printTable escapes them.
func trustRows(t *status.Trust) (rows [][]cell) {
	if t == nil {
		return nil
	}
	add := func(label, colour, text string) { rows = append(rows, []cell{{label, faint}, {text, colour}}) }
	switch {
	case t.Overdue:
		add("renewal", red, "overdue: "+t.RenewalError)
	case t.RenewalError != "":
		add("renewal", yellow, "automatic; the last attempt failed: "+t.RenewalError)
	case t.Renews:
		add("renewal", plain, "automatic")
	case !t.AuthorityEnd.IsZero():
		isNear := expiry.OfCA(t.AuthorityEnd, time.Now()) != expiry.Far
		add("renewal", colourIf(isNear, red), "manual; the CA expires on "+t.AuthorityEnd.Format(time.DateOnly))
	}
	if t.Charter != "" {
		add("charter", plain, t.Charter+", signed on "+t.Signed.Format(time.DateOnly))
	}
	if len(t.Issuers) > 0 {
		add("issuers", plain, display.Some(t.Issuers))
	}
	add("policy", plain, policiesText(t))
	return rows
}

func policiesText(t *status.Trust) string {
	var all []string
	if t.PublishedPolicy != "" {
		all = append(all, t.PublishedPolicy+" (published)")
	}
	if t.LocalPolicy != "" {
		all = append(all, t.LocalPolicy+" (local file)")
	}
	if len(all) == 0 {
		return "none, so any member may send anything"
	}
	return strings.Join(all, " and ")
}

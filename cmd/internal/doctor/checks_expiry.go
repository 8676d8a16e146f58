package doctor

import (
	"time"

	"github.com/parley-mesh/parley/cmd/internal/expiry"
)

func resultOf(stage expiry.Stage) Result {
	if stage >= expiry.Imminent {
		return Fail
	}
	return Warn
}

// ends says when something ends or has ended.
func (e *evidence) ends(until time.Time) string {
	if until.Before(e.now) {
		return "ended " + span(e.now.Sub(until)) + " ago"
	}
	return "ends in " + span(until.Sub(e.now))
}

// endingAuthorities has one finding for each authority. After its end all other findings about its nodes are symptoms.
func endingAuthorities(e *evidence) (found []Finding) {
	byEnd := make(map[int64][]string)
	for n := range e.reporters {
		if end := n.trust().AuthorityEnd; expiry.OfAuthority(end, e.now) != expiry.Far {
			byEnd[end.Unix()] = append(byEnd[end.Unix()], n.Name)
		}
	}
	for seconds, nodes := range sorted(byEnd) {
		end := time.Unix(seconds, 0)
		stage := expiry.OfAuthority(end, e.now)
		f := Finding{
			Result: resultOf(stage), Nodes: nodes, Title: "The authority of " + names(nodes) + " " + e.ends(end),
			Why:     "From " + date(end) + " on, all its certificates are rejected. Renewing them does not help.",
			Do:      "If the clock is right, replace the authority: add a new one to each `ca.crt`, then give each node a certificate of it. It begins with:",
			Command: "parley ca init --cluster NAME --dir DIRECTORY",
		}
		if hasCharter(e) {
			f.Do, f.Command = "If the clock is right, let each of these nodes join by an invitation, whose identity outlasts any authority:", e.newIdentity(nodes[0])
		}
		found = append(found, f)
		if stage == expiry.Ended {
			for _, n := range e.nodes {
				e.explained[n.Name] = e.explained[n.Name] || n.Report == nil || n.trust().AuthorityEnd.Equal(end)
			}
		}
	}
	return found
}

func endingCertificates(e *evidence) (found []Finding) {
	for n := range e.reporters {
		t, stage := n.trust(), expiry.Of(n.ValidFrom, n.Expires, e.now)
		f := Finding{Result: resultOf(stage), Nodes: []string{n.Name}}
		switch endsWithAuthority := !t.AuthorityEnd.IsZero() && !t.AuthorityEnd.After(n.Expires); {
		case t.Overdue:
			f.Title = "The renewal of " + name(n.Name) + " is overdue"
			f.Why = "Its certificate " + e.ends(n.Expires) + ". The last attempt: " + text(t.RenewalError) + "."
			f.Do, f.Command = "Check the clocks, and that the node reaches an issuer. It keeps trying. To appoint another issuer:", "parley ca issuer NAME"
		case n.Expires.IsZero(), t.Renews, stage == expiry.Far, endsWithAuthority:
			continue
		default:
			f.Title = "The certificate of " + name(n.Name) + " " + e.ends(n.Expires)
			f.Why = "From " + date(n.Expires) + " on, all other nodes reject it."
			f.Do, f.Command = "Issue a new one and copy it to the node's identity directory. The node reloads it without a restart:", command("parley ca issue %s", n.Name)
			if len(t.Issuers) > 0 {
				f.Do, f.Command = "It comes from a file. Replace that, or let the node join by an invitation, after which it renews itself:", e.newIdentity(n.Name)
			}
		}
		found = append(found, f)
	}
	return found
}

package doctor

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/expiry"
)

func resultOf(stage expiry.Stage) Result {
	if stage >= expiry.Imminent {
		return Fail
	}
	return Warn
}

func (e *evidence) describeExpiry(until time.Time) string {
	if until.Before(e.now) {
		return "expired " + span(e.now.Sub(until)) + " ago"
	}
	return "expires in " + span(until.Sub(e.now))
}

// If a CA has expired, expiringCAs marks the affected nodes as explained, which suppresses findings about the symptoms.
func expiringCAs(e *evidence) (found []Finding) {
	byEnd := make(map[int64][]string)
	for n := range e.reporters {
		if end := n.trust().AuthorityEnd; expiry.OfCA(end, e.now) != expiry.Far {
			byEnd[end.Unix()] = append(byEnd[end.Unix()], n.Name)
		}
	}
	for seconds, nodes := range sorted(byEnd) {
		end := time.Unix(seconds, 0)
		stage := expiry.OfCA(end, e.now)
		f := Finding{
			Result: resultOf(stage), Nodes: nodes, Title: "The CA of " + names(nodes) + " " + e.describeExpiry(end),
			Why:     "From " + date(end) + " on, all its certificates are rejected. Renewing them does not help.",
			Do:      "If the clock is correct, replace the CA: add a new CA to each `ca.crt`, then give each node a certificate from it. Start with:",
			Command: "parley ca init --cluster NAME --dir DIRECTORY",
		}
		switch {
		case !e.usesInvitations():
		case stage == expiry.Expired:
			f.Do = "If the clock is correct, replace the identity of each of these nodes, and restart its agent with the invitation as --join:"
			f.Command = command("parley ca revoke %[1]s && parley ca invite %[1]s", nodes[0])
		default:
			f.Do, f.Command = "If the clock is correct, adopt these certificates. They are then renewed automatically, and outlast the CA's own certificate:", "parley ca adopt"
		}
		found = append(found, f)
		if stage == expiry.Expired {
			for _, n := range e.nodes {
				e.explained[n.Name] = e.explained[n.Name] || n.Report == nil || n.trust().AuthorityEnd.Equal(end)
			}
		}
	}
	return found
}

func expiringCertificates(e *evidence) (found []Finding) {
	for n := range e.reporters {
		t, stage := n.trust(), expiry.Of(n.ValidFrom, n.Expires, e.now)
		f := Finding{Result: resultOf(stage), Nodes: []string{n.Name}}
		switch expiresWithCA := !t.AuthorityEnd.IsZero() && !t.AuthorityEnd.After(n.Expires); {
		case t.Overdue:
			f.Title = "The certificate renewal of " + name(n.Name) + " is overdue"
			f.Why = "Its certificate " + e.describeExpiry(n.Expires) + ". The last attempt: " + text(t.RenewalError) + "."
			f.Do, f.Command = "Check the clocks, and that the node can reach an issuer. It keeps retrying. To appoint another issuer:", "parley ca issuer NAME"
		case n.Expires.IsZero(), t.Renews, stage == expiry.Far, expiresWithCA:
			continue
		default:
			f.Title = "The certificate of " + name(n.Name) + " " + e.describeExpiry(n.Expires)
			f.Why = "From " + date(n.Expires) + " on, all other nodes reject it."
			f.Do, f.Command = "Issue a new one and copy it to the node's identity directory. The node reloads it without a restart:", command("parley ca issue %s", n.Name)
			if len(t.Issuers) > 0 {
				f.Do, f.Command = "It was issued manually. Replace it, or adopt it, after which it renews automatically:", "parley ca adopt"
			}
		}
		found = append(found, f)
	}
	return append(found, e.certificatesOfStoppedNodes()...)
}

// certificatesOfStoppedNodes warns about certificates that would keep a stopped node from rejoining. Such a node
// sends no report, but the member list has its last certificate.
func (e *evidence) certificatesOfStoppedNodes() (found []Finding) {
	for _, n := range e.nodes {
		cert := n.lastCertificate
		var when string
		switch {
		case n.hasExpired && !e.explained[n.Name]:
			when = "has expired"
		case cert == nil, expiry.Of(cert.NotBefore, cert.NotAfter, e.now) == expiry.Far, e.expiresWithCA(cert.NotAfter):
			continue
		default:
			when = e.describeExpiry(cert.NotAfter)
		}
		found = append(found, Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: "The certificate of " + name(n.Name) + ", which is not running, " + when,
			Why: "The node cannot rejoin with an expired certificate.",
			Do: "If the node is permanently gone, revoke it. Otherwise, issue a new certificate, copy it to the node's identity directory, " +
				"and start the node:",
			Command: command("parley ca issue %s", n.Name),
		})
	}
	return found
}

// expiresWithCA reports whether a certificate expires together with its CA, which expiringCAs already warns about.
func (e *evidence) expiresWithCA(expires time.Time) bool {
	return slices.ContainsFunc(e.nodes, func(n *node) bool { return n.trust().AuthorityEnd.Equal(expires) })
}

package doctor

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

func (n *node) trust() status.Trust {
	if n.Report == nil || n.Trust == nil {
		return status.Trust{}
	}
	return *n.Trust
}

// hasCharter reports whether the cluster has a charter, even if the reporting nodes have lost theirs.
func hasCharter(e *evidence) bool {
	return slices.ContainsFunc(e.nodes, func(n *node) bool { return n.trust().Charter != "" || n.trust().Renews })
}

func (e *evidence) hasLostCharter(name string) bool {
	n := e.byName[name]
	return n != nil && n.trust().Renews && n.trust().Charter == ""
}

func usesManualCertificates(e *evidence) bool { return hasCertificates(e) && !hasCharter(e) }

func (e *evidence) latestCharter() (latest status.Trust) {
	for _, n := range e.nodes {
		if t := n.trust(); t.Signed.After(latest.Signed) || t.Signed.Equal(latest.Signed) && t.Forked {
			latest = t
		}
	}
	return latest
}

// spreadTime is how long a new charter may take to propagate before its absence is a finding.
const spreadTime = 15 * time.Second

func charterFaults(e *evidence) (found []Finding) {
	latest := e.latestCharter()
	if latest.Charter == "" {
		return e.lostCharter()
	}
	if e.now.Sub(latest.Signed).Abs() > spreadTime {
		found = e.behindCharter(latest)
	}
	if names := latest.Contested; len(names) > 0 {
		found = append(found, contestedNames(names))
	}
	if latest.Forked {
		found = append(found, Finding{
			Result: Warn, Nodes: []string{e.self}, Title: "Two copies of the CA have made diverging changes to the charter",
			Why: "The revocations and invitations of both copies apply, but only the later policy.",
			Do:  "Check with `parley ca policy` that the policy is the intended one. Then merge the two copies:", Command: syncCharter,
		})
	}
	return found
}

func (e *evidence) lostCharter() []Finding {
	lost := slices.DeleteFunc(namesOf(e.nodes), func(name string) bool { return !e.hasLostCharter(name) })
	return []Finding{{
		Result: Fail, Nodes: lost, Title: subject(lost, "has", "have") + " lost the charter",
		Why: "The file " + name(charter.FileTrust) + " in the identity directory is missing or damaged, and no peer has supplied the charter yet. Until then, invitations do not work.",
		Do:  "Publish the CA's copy of the charter:", Command: syncCharter,
	}}
}

func contestedNames(all []string) Finding {
	return Finding{
		Result: Fail, Nodes: all, Title: "The invitation for " + names(all) + " was used twice",
		Why: "Both machines are rejected, because one of them may have stolen the invitation.",
		Do:  "Delete the identity on the legitimate machine, and invite it again:", Command: command("parley ca invite %s", all[0]),
	}
}

func (e *evidence) behindCharter(latest status.Trust) (found []Finding) {
	var current, behind, keyless []string
	consequence := "A node without it may serve revoked nodes and reject new ones."
	for n := range e.reporters {
		switch t := n.trust(); {
		case t.Charter != latest.Charter:
			behind = append(behind, n.Name)
			if t.PublishedPolicy != latest.PublishedPolicy {
				consequence = "A node without it applies a different policy, and may serve revoked nodes."
			}
		case t.LacksGossipKey:
			keyless = append(keyless, n.Name)
			fallthrough
		default:
			current = append(current, n.Name)
		}
	}
	if len(behind) > 0 {
		found = append(found, Finding{
			Result: Fail, Nodes: behind, Peers: current, Title: subject(behind, "does", "do") + " not have the charter of " + names(current),
			Why: "It was signed at " + date(latest.Signed) + ". " + consequence,
			Do:  "Publish the charter again. This command lists the nodes that do not accept it:", Command: syncCharter,
		})
	}
	if len(keyless) > 0 {
		found = append(found, Finding{
			Result: Warn, Nodes: keyless, Title: subject(keyless, "does", "do") + " not have the charter's gossip key",
			Why: "Its gossip is encrypted with an older key, which a revoked node may have.",
			Do:  "Publish the charter again, which replaces the key if no member has it:", Command: syncCharter,
		})
	}
	return found
}

func issuerFaults(e *evidence) []Finding {
	if e.latestCharter().Charter == "" { // the issuers are unknown, and charterFaults reports why
		return nil
	}
	if found := missingIssuers(e); len(found) > 0 {
		return found
	}
	return soleIssuer(e)
}

// soleIssuer notes that there is only one issuer. That is not a warning, because certificates stay valid for weeks
// after the issuer fails.
func soleIssuer(e *evidence) []Finding {
	issuers := e.latestCharter().Issuers
	if len(issuers) != 1 {
		return nil
	}
	var candidates []*node
	for n := range e.reporters {
		if !n.Leaf && !n.Observer && n.trust().Renews && n.Name != issuers[0] && !e.isOfPattern(n.Name) {
			candidates = append(candidates, n)
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	oldest := slices.MinFunc(candidates, func(a, b *node) int { return cmp.Compare(a.Epoch, b.Epoch) })
	return []Finding{{
		Result: Note, Nodes: issuers, Title: name(issuers[0]) + " is the only issuer",
		Why: "While it is down, invitations do not work and certificates are not renewed.",
		Do:  "Appoint a second always-on server, such as the one that has been running longest:", Command: command("parley ca issuer %s", oldest.Name),
	}}
}

func missingIssuers(e *evidence) []Finding {
	issuers := e.latestCharter().Issuers
	isIssuer := func(n *node) bool {
		return n.trust().Issuer || slices.Contains(issuers, n.Name) && n.alive() && !n.down()
	}
	var renewing []string
	for n := range e.reporters {
		if n.trust().Renews {
			renewing = append(renewing, n.Name)
		}
	}
	// If a finding already blames this node, it may simply be unable to see the issuers.
	if len(renewing) == 0 || slices.ContainsFunc(e.nodes, isIssuer) || e.explained[e.self] {
		return nil
	}
	f := Finding{
		Result: Warn, Nodes: issuers, Peers: renewing, Title: "No issuer is alive",
		Why: "Invitations do not work, and certificates are not renewed. Messaging continues until the certificates expire.",
		Do:  "Start " + names(issuers) + ", or appoint an always-on server:", Command: "parley ca issuer NAME",
	}
	unreached := slices.DeleteFunc(slices.Clone(issuers), e.isStopped)
	switch {
	case len(issuers) == 0:
		f.Nodes, f.Peers, f.Do = renewing, nil, "Appoint an always-on server:"
	case slices.ContainsFunc(unreached, func(issuer string) bool { return e.explained[issuer] }) && e.isAlone():
		return nil // the node is cut off, which another finding reports
	case len(unreached) > 0:
		f.Title = "No issuer is reachable"
		f.Why = names(unreached) + " may be stopped or unreachable. Until an issuer is reachable, these nodes cannot renew their certificates."
		f.Do = "Start a stopped issuer, or connect to a running one with `parley join HOST:PORT`. If the issuers are permanently gone, appoint another server:"
	}
	return []Finding{f}
}

// isStopped reports whether a node is known not to be running: it has left, or its host refuses connections.
func (e *evidence) isStopped(name string) bool {
	n := e.byName[name]
	return n != nil && (n.Status == cluster.Left || n.down() && n.gossipPort() == status.Refused)
}

// differingPolicies notes that nodes have different policies. That is not a warning, because it may be intended.
func differingPolicies(e *evidence) []Finding {
	byDigest := make(map[string][]string)
	for n := range e.reporters {
		if n.Trust != nil {
			byDigest[n.Trust.LocalPolicy] = append(byDigest[n.Trust.LocalPolicy], n.Name)
		}
	}
	isPublished := e.latestCharter().PublishedPolicy != ""
	if isPublished {
		delete(byDigest, "")
	}
	if len(byDigest) == 0 || len(byDigest) == 1 && !isPublished {
		return nil
	}
	f := Finding{
		Result: Note, Title: "The nodes have different policies",
		Do: "If they should be the same, copy one `policy` file to each identity directory. To see which policy is in effect:", Command: "parley info NODE",
	}
	var groups []string
	for digest, nodes := range sorted(byDigest) {
		f.Nodes = append(f.Nodes, nodes...)
		switch {
		case digest == "":
			groups = append(groups, subject(nodes, "has none, and accepts", "have none, and accept")+" anything from any member")
		case len(groups) < maxFindings:
			groups = append(groups, subject(nodes, "has ", "have ")+name(digest))
		case len(groups) == maxFindings:
			groups = append(groups, "there are more")
		}
	}
	f.Why = strings.Join(groups, "; ") + "."
	switch {
	case isPublished:
		f.Title = subject(f.Nodes, "has", "have") + " a local `policy` file in addition to the published policy"
		f.Do = "A message must be allowed by both. If that is not intended, delete the file and restart the node. To see what is in effect:"
	case hasCharter(e):
		f.Do, f.Command = "If they should be the same, publish one policy for all nodes:", "parley ca policy FILE"
	}
	return []Finding{f}
}

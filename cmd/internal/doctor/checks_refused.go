package doctor

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/ca/expiry"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/unicast"
)

// refusedCertificates determines which side is at fault in each rejection of a certificate.
func refusedCertificates(e *evidence) []Finding {
	owners, rejecters := e.disputes(cluster.CauseCertificate), e.rejecters()
	found := e.nodesWithWrongClocks(owners)
	found = append(found, e.rejectedOwners(owners)...)
	found = append(found, e.rejectedOwners(e.rightlyRejected(rejecters))...)
	found = append(found, e.wrongRejecters(rejecters)...)
	found = append(found, e.reusedInvitations()...)
	return append(found, e.rejectingSeeds(cluster.CauseCertificate, "do not accept each other's certificates",
		"Give both nodes identities from the same CA:", e.newIdentity("NAME"))...)
}

func (e *evidence) reusedInvitations() (found []Finding) {
	attempts := make(map[string]Finding)
	for n := range e.reporters {
		for _, r := range n.Rejections {
			if isReusedInvitation(r) && !r.Ended && !e.explained[r.Name] {
				title := "A machine at " + name(r.Addr) + " tried to enroll as " + name(r.Name) + " with a used invitation"
				f := attempts[title]
				f.Nodes, f.Since = append(f.Nodes, n.Name), earlier(f.Since, e.local(n, r.First))
				f.Why = "It was rejected. The node that enrolled as " + name(r.Name) + " first is not affected."
				attempts[title] = f
			}
		}
	}
	for title, f := range sorted(attempts) {
		f.Result, f.Title = Note, title
		f.Do, f.Command = "If that machine is yours, invite it under another name:", "parley ca invite NAME"
		found = append(found, f)
	}
	return found
}

func (n *node) hasValidDates() bool {
	if n.Expires.IsZero() {
		return true
	}
	return !n.Begun.Before(n.ValidFrom) && !n.Begun.After(n.Expires) && expiry.OfCA(n.trust().AuthorityEnd, n.Begun) != expiry.Expired
}

// nodesWithWrongClocks finds the nodes whose clocks are probably wrong, because they consider both their own
// certificate and others invalid. It removes their rejections from owners.
func (e *evidence) nodesWithWrongClocks(owners map[string]dispute) (found []Finding) {
	for n := range e.reporters {
		if n.hasValidDates() {
			continue
		}
		var others []string
		for owner, d := range sorted(owners) {
			if d.isAboutTime() && slices.Contains(d.by, n.Name) {
				others = append(others, owner)
				d.by = slices.DeleteFunc(d.by, func(by string) bool { return by == n.Name })
				owners[owner] = d
			}
		}
		if len(others) > 0 && !e.explained[n.Name] {
			e.explain(n.Name)
			found = append(found, Finding{
				Result: Fail, Nodes: []string{n.Name}, Peers: others,
				Title: "According to the clock of " + name(n.Name) + ", neither its certificate nor that of " + names(others) + " is valid",
				Why:   "That clock shows " + date(n.Begun) + ". If it is correct, the certificates must be renewed.",
				Do:    "Check the clock first. With systemd, on " + name(n.Name) + ":", Command: setClock,
			})
		}
	}
	return found
}

const setClock = "timedatectl set-ntp true"

// rejecters returns the peers that reject the certificates of reporting nodes, each with the nodes that it rejects.
func (e *evidence) rejecters() map[string]dispute {
	all := e.disputes(cluster.CauseOwnCertificate)
	for _, n := range e.nodes { // a failed status query shows a rejection sooner than gossip does
		if _, ours := errors.AsType[*identity.PeerError](n.err); !ours && errors.Is(n.err, unicast.ErrIdentity) {
			d := all[n.Name].with(e.self, "", time.Time{})
			if !e.isAccepted() {
				d.reason = cmp.Or(d.reason, `aborts the handshake (run "parley doctor" there for the reason)`)
			}
			all[n.Name] = d
		}
	}
	return all
}

func (e *evidence) isAccepted() bool {
	return slices.ContainsFunc(e.nodes, func(n *node) bool { return n.Report != nil && !n.self })
}

// rightlyRejected returns the nodes whose own reports show that a peer has a valid reason to reject them.
func (e *evidence) rightlyRejected(rejecters map[string]dispute) map[string]dispute {
	owners := make(map[string]dispute)
	for peer, d := range sorted(rejecters) {
		for _, owner := range d.by {
			n := e.byName[owner]
			switch reported := n != nil && n.Report != nil && !n.Expires.IsZero(); {
			case reported && !n.hasValidDates():
				owners[owner] = owners[owner].with(peer, "it is also invalid according to the node's own clock", d.since)
			case d.reason == "", reported && d.isAboutTime():
			default:
				owners[owner] = owners[owner].with(peer, "the peer "+d.reason, d.since)
			}
		}
	}
	return owners
}

func (e *evidence) rejectedOwners(owners map[string]dispute) (found []Finding) {
	for owner, d := range sorted(owners) {
		if len(d.by) == 0 || e.explained[owner] {
			continue
		}
		f := Finding{
			Result: Fail, Nodes: []string{owner}, Peers: d.by, Since: d.since,
			Title: "The certificate of " + name(owner) + " is rejected by " + names(d.by),
			Why:   "The reason: " + text(d.reason) + ". No messages pass between them.",
		}
		f.Do, f.Command = e.adviceForRejected(owner, d)
		n := e.byName[owner]
		if d.isRevocation() && owner != e.self && (n == nil || n.Report == nil) {
			f.Result, f.Title = Note, name(owner)+" is revoked, and rejected by "+names(d.by)
			f.Why = "The revocation is working. This note clears a few minutes after the node's last attempt to connect."
			if f.Command == e.newIdentity(owner) {
				f.Do = "No action is needed. To reuse the name, run this on the machine that has the CA:"
			}
		}
		// A node never rejects itself, so a rejected peer with the rejecting node's name is also an unknown node.
		if d.isAboutForeignCertificate() && !d.listed && (n == nil || slices.Equal(d.by, []string{owner})) {
			f.Result, f.Title = Note, "An unknown node called "+name(owner)+" is rejected by "+names(d.by)
			f.Why = "The reason: " + text(d.reason) + ". It may belong to another cluster, which used to have a member at that address. " +
				"In that case no action is needed, and this note clears a few minutes after its last attempt."
		}
		if n == nil && strings.HasPrefix(owner, issued.CredentialPrefix) {
			f.Result, f.Title = Note, "A command used a CA that is rejected by "+names(d.by)
			f.Why = "The reason: " + text(d.reason) + ". The command failed, and this note clears after a few minutes."
			f.Do, f.Command = "If the command was yours, repeat it with this cluster's CA.", ""
		}
		// After a mere note, keep checking a member with that name. It may be a new machine with a separate fault.
		if f.Result == Fail || d.listed || n == nil {
			e.explain(owner)
		}
		found = append(found, f)
	}
	return found
}

func (e *evidence) wrongRejecters(rejecters map[string]dispute) (found []Finding) {
	for peer, d := range sorted(rejecters) {
		isNamed := slices.ContainsFunc(e.byAddr[peer], func(m *node) bool { return len(rejecters[m.Name].by) > 0 })
		if isNamed || e.explained[peer] || slices.ContainsFunc(d.by, func(n string) bool { return e.explained[n] }) {
			continue
		}
		e.explain(peer)
		f := Finding{
			Result: Fail, Nodes: []string{peer}, Peers: d.by, Since: d.since,
			Title: e.describe(peer) + " rejects the certificate of " + names(d.by),
			Why:   "It aborts each handshake. Its clock may be wrong, or its identity may be from another CA or cluster. See its log for the reason.",
			Do:    "Check its clock. If the clock is correct and the node belongs to this cluster, give it an identity from this cluster's CA:", Command: e.newIdentity("NAME"),
		}
		if d.isAboutTime() {
			f.Why = "It " + text(d.reason) + ". According to the clock of " + names(d.by) + ", the certificate is valid."
			f.Do, f.Command = "Correct the clock that is wrong. With systemd, on its machine:", setClock
		}
		found = append(found, f)
	}
	return found
}

func (e *evidence) revokedSeed(n *node, addr string) Finding {
	f := Finding{
		Result: Note, Nodes: []string{n.Name}, Title: "The seed " + name(addr) + " of " + name(n.Name) + " is revoked",
		Why: "No node can join through it.", Do: "Replace it in --join or --retry-join. To join another member now:", Command: "parley join HOST:PORT",
	}
	if !e.isAccepted() {
		f.Result = Warn
	}
	return f
}

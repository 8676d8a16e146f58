package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/status"
	"github.com/parley-mesh/parley/unicast"
)

// dispute collects the rejections of one peer.
type dispute struct {
	by     []string
	reason string
	since  time.Time
}

// disputes returns the rejections with a cause that still matter, by peer.
func (e *evidence) disputes(cause cluster.RejectionCause) map[string]dispute {
	all := make(map[string]dispute)
	for n := range e.reporters {
		for _, r := range n.Rejections {
			if r.Cause == cause && !e.mended(n, r) {
				peer := e.peerOf(r)
				d := all[peer]
				all[peer] = dispute{append(d.by, n.Name), cmp.Or(r.Reason, d.reason), earlier(d.since, e.local(n, r.First))}
			}
		}
	}
	return all
}

// mended reports whether the peer that n rejected has been accepted since.
func (e *evidence) mended(n *node, r status.Rejection) bool {
	last := e.local(n, r.Last)
	peer := e.byName[e.peerOf(r)]
	switch self := e.byName[e.self]; {
	case r.Cause == cluster.CauseOwnCertificate && r.Reason != "":
		return false // n withdraws it by itself
	case peer != nil:
	case self == nil || !self.self: // a temporary node knows no history
		return false
	case r.Name != "":
		_, _, err := net.SplitHostPort(r.Addr)
		return err == nil // n still lists a member that this node has forgotten
	default: // a node has joined from that host since
		return self.Since.Before(last) && slices.ContainsFunc(e.byAddr[r.Addr], func(m *node) bool { return m.alive() && m.Since.After(last) })
	}
	if i := slices.IndexFunc(peer.seen, func(l link) bool { return l.from == n }); i >= 0 {
		return peer.seen[i].UDP == status.Open
	}
	return peer.alive() && e.now.Sub(last) > time.Minute
}

// explain marks a rejected peer. If that is this node, its view of all others is explained, too.
func (e *evidence) explain(peer string) {
	e.explained[peer] = true
	if peer == e.self {
		for _, n := range e.nodes {
			e.explained[n.Name] = e.explained[n.Name] || !n.alive()
		}
	}
}

// describe names a member, or says that a peer is known only by its address.
func (e *evidence) describe(peer string) string {
	if e.byName[peer] == nil {
		return "A node at " + name(peer)
	}
	return name(peer)
}

func refusedCertificates(e *evidence) (found []Finding) {
	for peer, d := range sorted(e.disputes(cluster.CauseCertificate)) {
		e.explain(peer)
		found = append(found, refusedCertificate(peer, d))
	}
	peers := e.disputes(cluster.CauseOwnCertificate)
	for owner, d := range sorted(e.toldRejected(peers)) {
		if !e.explained[owner] {
			e.explain(owner)
			found = append(found, refusedCertificate(owner, d))
		}
	}
	for peer, d := range sorted(peers) {
		if slices.ContainsFunc(d.by, func(n string) bool { return e.explained[n] }) {
			continue
		}
		e.explain(peer)
		found = append(found, Finding{
			Result: Fail, Nodes: []string{peer}, Peers: d.by, Since: d.since,
			Title: e.describe(peer) + " rejects the certificate of " + names(d.by),
			Why:   "It ends each handshake. Its identity may be from another authority or cluster, or its clock far off; its log has the reason.",
			Do:    "If that node belongs here, check its clock, and give it an identity from this cluster's authority:", Command: "parley ca issue NAME",
		})
	}
	return append(found, e.rejectingSeeds(cluster.CauseCertificate, "do not accept each other's certificates",
		"Give both nodes identities from one authority:", "parley ca issue NAME")...)
}

// toldRejected returns the nodes that learned from authenticated peers that their certificates are rejected.
func (e *evidence) toldRejected(peers map[string]dispute) map[string]dispute {
	owners := make(map[string]dispute)
	for peer, d := range sorted(peers) {
		for _, n := range d.by {
			if d.reason != "" {
				owners[n] = dispute{append(owners[n].by, peer), "the peer " + d.reason, d.since}
			}
		}
	}
	for _, n := range e.nodes { // the mailbox learns of a rejection sooner than gossip
		if _, ours := errors.AsType[*identity.PeerError](n.err); !ours && errors.Is(n.err, unicast.ErrIdentity) && !e.explained[n.Name] {
			d := owners[e.self]
			owners[e.self] = dispute{append(d.by, n.Name), cmp.Or(d.reason, `the peer ends the handshake, and "parley doctor" there says why`), d.since}
		}
	}
	return owners
}

func refusedCertificate(owner string, d dispute) Finding {
	f := Finding{
		Result: Fail, Nodes: []string{owner}, Peers: d.by, Since: d.since,
		Title: "The certificate of " + name(owner) + " is rejected by " + names(d.by),
		Why:   "The reason: " + text(d.reason) + ". No messages pass between them.",
		Do:    "Check the clocks. If the node belongs here, issue a new certificate and copy it to its identity directory:", Command: command("parley ca issue %s", owner),
	}
	if strings.Contains(d.reason, identity.ErrRevoked.Error()) {
		f.Do = `If that is intended, the node is shut out: stop it if you can, and forget it ("parley members --forget"). Otherwise delete its line from the files "revoked", publish the list with "parley ca revoke", and issue a new certificate:`
	}
	return f
}

func otherKeys(e *evidence) (found []Finding) {
	do, compare := "If it belongs here, give it the --key-file of the others and restart it. To compare the files, run on each machine:", "sha256sum KEY-FILE"
	if hasCertificates(e) {
		do, compare = "If it belongs here, copy the file "+name(identity.FileGossipKeys)+" from another node's identity directory, and restart it. This shows the keys of each node:", "parley keys list"
	}
	disputes := e.disputes(cluster.CauseOtherKey)
	for peer, d := range sorted(disputes) {
		// Rejection is mutual. The side that more nodes reject is at fault.
		if !slices.ContainsFunc(d.by, func(n string) bool { return len(distinct(disputes[n].by)) <= len(distinct(d.by)) }) {
			continue
		}
		e.explain(peer)
		found = append(found, Finding{
			Result: Fail, Nodes: []string{peer}, Peers: d.by, Since: d.since, Do: do, Command: compare,
			Title: e.describe(peer) + " has another gossip key", Why: names(d.by) + " cannot decrypt its gossip.",
		})
	}
	for peer, d := range sorted(e.disputes(cluster.CauseNoKey)) {
		e.explain(peer)
		found = append(found, Finding{
			Result: Warn, Nodes: []string{peer}, Peers: d.by, Since: d.since,
			Do: "If it belongs here, start it with the key of this cluster, or with an --identity if the others have one:", Command: "parley agent --key-file KEY-FILE",
			Title: e.describe(peer) + " has no gossip key", Why: names(d.by) + " rejected unencrypted traffic from it. A port scanner looks the same.",
		})
	}
	return append(found, e.rejectingSeeds(cluster.CauseOtherKey, "have different gossip keys", do, compare)...)
}

// rejectingSeeds is the view from outside: a node that cannot join knows only the errors of its seeds.
func (e *evidence) rejectingSeeds(cause cluster.RejectionCause, problem, do, cmd string) (found []Finding) {
	for n := range e.reporters {
		for _, s := range n.Seeds {
			if s.Cause == cause && !e.explained[n.Name] && !e.explainedAt(s.Addr) {
				e.explain(n.Name)
				found = append(found, Finding{
					Result: Fail, Nodes: []string{n.Name}, Do: do, Command: cmd,
					Title: name(n.Name) + " and its seed " + name(s.Addr) + " " + problem, Why: "The last attempt: " + text(s.Error) + ".",
				})
			}
		}
	}
	return found
}

func (e *evidence) explainedAt(addr string) bool {
	return len(e.byAddr[addr]) == 1 && e.explained[e.byAddr[addr][0].Name]
}

func namesTwice(e *evidence) (found []Finding) {
	for n := range e.reporters {
		if c := n.Conflict; c.Addr != "" {
			found = append(found, Finding{
				Result: Fail, Nodes: []string{n.Name}, Since: e.local(n, c.Time),
				Title: "Two nodes ran under the name " + name(n.Name),
				Why:   fmt.Sprintf("The node at %s took the name from the one at %s, which stops. Each restart displaces the other.", name(n.Addr), name(c.Addr)),
				Do:    "Give one of them another name, or another identity:", Command: "parley agent --name NEW-NAME",
			})
		}
	}
	return found
}

const (
	expiryWarning = 30 * 24 * time.Hour
	expiryFailure = 24 * time.Hour
)

func endingCertificates(e *evidence) (found []Finding) {
	for n := range e.reporters {
		left := n.Expires.Sub(e.now)
		if n.Expires.IsZero() || left > expiryWarning {
			continue
		}
		f := Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: "The certificate of " + name(n.Name) + " ends in " + span(left),
			Why: "From " + n.Expires.UTC().Format("2006-01-02 15:04 MST") + " on, all other nodes reject it.",
			Do:  "Issue a new one and copy it to the node's identity directory. The node reloads it without a restart:", Command: command("parley ca issue %s", n.Name),
		}
		if left < expiryFailure {
			f.Result = Fail
		}
		if left < 0 {
			f.Title = "The certificate of " + name(n.Name) + " ended " + span(left) + " ago"
		}
		found = append(found, f)
	}
	return found
}

package doctor

import (
	"cmp"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// A dispute collects the rejections that involve one peer.
type dispute struct {
	by     []string
	reason string
	since  time.Time
	listed bool // the rejected peer is a listed member, not just a dialer that claimed its name
}

func (d dispute) with(node, reason string, since time.Time) dispute {
	return dispute{append(d.by, node), cmp.Or(reason, d.reason), earlier(d.since, since), d.listed}
}

func (e *evidence) disputes(cause cluster.RejectionCause) map[string]dispute {
	all := make(map[string]dispute)
	for n := range e.reporters {
		for _, r := range n.Rejections {
			if r.Cause == cause && !isReusedInvitation(r) && !e.isResolved(n, r) && !e.isEcho(n, r) {
				peer := e.peerOf(r)
				d := all[peer].with(n.Name, r.Reason, e.local(n, r.First))
				d.listed = d.listed || isOfMember(r)
				all[peer] = d
			}
		}
	}
	return all
}

// isOfMember reports whether a rejection comes from the member list, and so describes a current state rather than a
// past event.
func isOfMember(r status.Rejection) bool {
	_, _, err := net.SplitHostPort(r.Addr)
	return r.Name != "" && err == nil
}

func (e *evidence) isResolved(n *node, r status.Rejection) bool {
	last := e.local(n, r.Last)
	peer := e.byName[e.peerOf(r)]
	switch self := e.byName[e.self]; {
	case r.Ended:
		return true
	case r.Cause == cluster.CauseOwnCertificate && r.Reason != "":
		return peer != nil && e.areConnected(n, peer) // if not connected, wait until n itself sets Ended
	case peer != nil:
	case self == nil || !self.self: // a temporary node does not know who has joined since
		return false
	case r.Name != "":
		return isOfMember(r) // n still lists a member that this node has forgotten
	default: // resolved if a node has since joined from that host
		return self.Since.Before(last) && slices.ContainsFunc(e.byAddr[r.Addr], func(m *node) bool { return m.alive() && m.Since.After(last) })
	}
	if r.Cause == cluster.CauseCertificate && e.areConnected(n, peer) {
		return true
	}
	if peer == n && !isOfMember(r) && (dispute{reason: r.Reason}).isRevocation() {
		// If the others accept n, the revoked certificate belongs to another machine with the same name.
		if slices.ContainsFunc(e.nodes, func(m *node) bool { return m != n && e.areConnected(n, m) }) {
			return true
		}
	}
	if i := slices.IndexFunc(peer.inbound, func(l link) bool { return l.from == n }); i >= 0 {
		return peer.inbound[i].UDP == status.Open
	}
	return peer.alive() && e.now.Sub(last) > time.Minute
}

// areConnected reports whether two nodes have both just reported, and each lists the other as alive.
func (e *evidence) areConnected(a, b *node) bool {
	sees := func(from, to *node) bool {
		return slices.ContainsFunc(to.inbound, func(l link) bool { return l.from == from && l.Failed.IsZero() })
	}
	return sees(a, b) && sees(b, a)
}

// isEcho reports whether r is a less detailed duplicate of another rejection. That is the case if r only says that a
// host aborted a handshake with n, and either side also reports a name and a reason.
func (e *evidence) isEcho(n *node, r status.Rejection) bool {
	if r.Cause != cluster.CauseOwnCertificate || r.Reason != "" {
		return false
	}
	notBefore := e.local(n, r.Last).Add(-clockTolerance)
	for m := range e.reporters {
		for _, other := range m.Rejections {
			isSame := other.Name == n.Name || m == n && other.Addr == r.Addr
			if other.Cause == cluster.CauseCertificate && isSame && e.local(m, other.Last).After(notBefore) {
				return true
			}
		}
	}
	return false
}

func (e *evidence) explain(peer string) {
	e.explained[peer] = true
	if peer == e.self {
		for _, n := range e.nodes {
			e.explained[n.Name] = e.explained[n.Name] || !n.alive()
		}
	}
}

func (e *evidence) describe(peer string) string {
	if e.byName[peer] == nil {
		return "A node at " + name(peer)
	}
	return name(peer)
}

package doctor

import (
	"cmp"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// evidence is the input to the checks.
type evidence struct {
	now    time.Time
	self   string
	focus  string  // the node that was asked about, if any
	nodes  []*node // sorted by name
	events []status.Event

	// The state of the examining node.
	selfIsLeaf   bool
	selfIsCutOff bool // this node is a leaf without a home, so it cannot look up other nodes
	whyHomeless  error
	invited      invitations
	groups       map[string][]string // the live members of each group, excluding tag groups, according to gossip
	failed       lostNodes
	forgotten    map[string]bool // members that other nodes report as missing, but that the operator has removed here

	// Set by index.
	byName map[string]*node
	byAddr map[string][]*node // by gossip address, and by its host
	links  []link

	// explained marks the nodes whose problem a check has already diagnosed. Later checks skip them, so that one fault
	// produces one finding.
	explained map[string]bool
	missingAt map[string]bool // addresses that missingMembers has already reported
}

// A node is a member together with its report, which may be nil.
type node struct {
	cluster.Member
	result
	self    bool
	away    bool // a leaf that is absent for no other known cause; set by awayLeaves
	route   display.Route
	trip    cluster.RoundTrip
	inbound []link // other nodes' links to this one

	// These are set for a node that has left or failed, and does not renew its certificate automatically.
	lastCertificate *x509.Certificate // nil if it is unknown or has expired
	hasExpired      bool
}

// A link is the result of one node's connectivity check of another node. Checks of an earlier instance are ignored.
type link struct {
	from, to *node
	*status.Link
}

// unknownVersion is the version of a node that does not support the status query.
const unknownVersion = "unknown version"

func (n *node) alive() bool { return n.Status == cluster.Alive }

func (n *node) version() string {
	switch {
	case n.Report != nil:
		return text(n.Version)
	case errors.Is(n.err, status.ErrUnsupported):
		return unknownVersion
	}
	return ""
}

// groupsOf returns the groups that the named node has entered, in no particular order.
func (e *evidence) groupsOf(node string) (groups []string) {
	for group, members := range e.groups {
		if slices.Contains(members, node) {
			groups = append(groups, group)
		}
	}
	return groups
}

// local converts a time in n's report to the local clock. It is zero if the time is implausible.
func (e *evidence) local(n *node, t time.Time) time.Time {
	if t = t.Add(-n.Ahead); t.Year() < 1990 || t.After(e.now.Add(time.Minute)) {
		return time.Time{}
	}
	return t.Local()
}

func (e *evidence) reporters(yield func(*node) bool) {
	for _, n := range e.nodes {
		if n.Report != nil && !yield(n) {
			return
		}
	}
}

func (e *evidence) index() {
	e.byName, e.byAddr, e.explained = make(map[string]*node), make(map[string][]*node), make(map[string]bool)
	e.missingAt = make(map[string]bool)
	observer := true
	for _, n := range e.nodes {
		e.byName[n.Name], observer = n, observer && !n.self
	}
	for from := range e.reporters {
		for i := range from.Links {
			l := &from.Links[i]
			to := e.byName[l.Peer]
			if to == nil && observer && !l.Failed.IsZero() { // a temporary node joined too late to see the failure, so add the member
				to = &node{Name: l.Peer, Addr: l.Addr, Instance: l.Instance, Leaf: l.Leaf, Status: cluster.Failed, Since: e.local(from, l.Failed)}
				e.byName[to.Name], e.nodes = to, append(e.nodes, to)
			}
			if to != nil && to != from && to.Instance == l.Instance && to.Status != cluster.Left {
				e.links, to.inbound = append(e.links, link{from, to, l}), append(to.inbound, link{from, to, l})
			}
		}
	}
	slices.SortFunc(e.nodes, func(a, b *node) int { return cmp.Compare(a.Name, b.Name) })
	for _, n := range e.nodes {
		host, _, _ := net.SplitHostPort(n.Addr)
		e.byAddr[n.Addr], e.byAddr[host] = append(e.byAddr[n.Addr], n), append(e.byAddr[host], n)
	}
}

func (e *evidence) peerOf(r status.Rejection) string {
	// If r has no port, do not attribute it to a live member. The peer may be another process on that host.
	if at := e.byAddr[r.Addr]; r.Name == "" && len(at) == 1 && (at[0].Addr == r.Addr || !at[0].alive()) {
		return at[0].Name
	}
	return cmp.Or(r.Name, r.Addr)
}

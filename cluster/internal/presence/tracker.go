// Package presence decides whether a node is alive from the reports of homes. It covers the nodes that memberlist does
// not probe: all leaves and, on a leaf, all members too. Package homeconn explains leaves and homes.
//
// Such a node is alive while some home reports it as alive (entry.go). A member accepts reports only about leaves, and
// only from a home in the leaf's newest signed HomeList. It connects to every home to get them (watch.go). A leaf accepts
// reports about all nodes and from either of its homes, so one home can neither hide a member nor declare it failed.
//
// When the last report is withdrawn, or its connection is lost, a grace period lets the leaf find another home. The node
// is then listed as failed, unless direct traffic shows that it is still running (fail.go).
//
// With the LAN profile, the grace period is 3 s, and a silent connection closes after 5 s.
package presence

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Dialer gives a Tracker its connections, and its evidence about direct traffic.
type Dialer interface {
	// WatchHome opens an authenticated control connection on which this member can watch the leaves of home.
	WatchHome(ctx context.Context, home *roster.Record) (*homeconn.Home, error)

	HasHeard(r *roster.Record, within time.Duration) bool  // data from r has arrived; no lock may be held
	IsNeighbor(ctx context.Context, r *roster.Record) bool // the leaf r answers a probe at this node's site
	Candidates(r *roster.Record) []netip.AddrPort          // the addresses at which r may be reached
}

// Verifier checks the signatures in a home's reports.
type Verifier interface {
	// ParseSigned verifies a record. certificate is empty if the record contains it.
	ParseSigned(raw, certificate []byte) (*roster.Record, error)
	ParseHomeList(leaf *roster.Record, raw []byte) (wire.HomeList, error)
}

// Tracker turns the reports of homes into changes of the roster.
type Tracker struct {
	part.Env

	// Pause is called between the checks of a leaf that has failed. It may block, to save power, until isOver is true.
	Pause func(ctx context.Context, isOver func() bool)

	Reported roster.Feed[*roster.Record] // a home's report has been applied; the roster's lock is held

	conns    *homeconn.Set
	dialer   Dialer
	verifier Verifier

	// The roster's lock guards this block.
	feeds      map[*homeconn.Home]*feed
	watches    map[string]*homeWatch         // by the home's key
	lastAlive  map[string]bool               // the instances that were alive when this leaf last lost a home
	unreported map[string]int                // the instances in their grace period, with its elapsed steps
	listening  map[string]context.CancelFunc // the instances whose liveness is determined from direct traffic
	failing    bool                          // failUnreported is running
}

// New returns a Tracker that reads the reports on all homes in conns. On a member, it also adds those connections.
func New(env part.Env, conns *homeconn.Set, dialer Dialer, verifier Verifier) *Tracker {
	t := &Tracker{
		Env: env, conns: conns, dialer: dialer, verifier: verifier,
		Pause:      func(context.Context, func() bool) {},
		feeds:      make(map[*homeconn.Home]*feed),
		watches:    make(map[string]*homeWatch),
		unreported: make(map[string]int),
		listening:  make(map[string]context.CancelFunc),
	}
	env.Roster.Changes.Subscribe(func(c roster.Change) { t.updateWatchLocked(c.Record) })
	env.Roster.Handovers.Subscribe(t.takeOverLocked)
	env.Roster.Removals.Subscribe(t.forgetLocked)
	conns.Connected.Subscribe(func(hc *homeconn.Home) { t.feeds[hc] = new(feed) })
	conns.Dropped.Subscribe(t.discardReportsLocked)
	conns.Frames.Add(t.handleFrame)
	return t
}

// IsReportedAliveLocked reports whether any home, including this node, reports an instance as alive.
func (t *Tracker) IsReportedAliveLocked(key string) bool {
	return t.conns.VouchesForLocked(key) || slices.ContainsFunc(t.conns.Homes, func(hc *homeconn.Home) bool { return hc.Alive[key] })
}

// ApplyReportLocked applies the record of an instance that a home reports as alive, or whose goodbye a home has
// forwarded.
func (t *Tracker) ApplyReportLocked(r *roster.Record) {
	known := t.Table.Get(r.Key)
	switch {
	case t.Table.HasLeft(r.Key), r.CertificateErr != nil && t.Roster.CertificateError(r) != nil:
		// No home can undo a goodbye, or make a certificate valid. The roster would refuse too, but it would restart
		// the time for which a revoked node stays listed. The record may not yet show that a revocation was lifted.
	case known == nil && t.Roster.IsStaleLocked(r):
		t.Roster.Rejected.Stale.Add(1)
	case known == nil && !t.Table.HasCapacityFor(r):
		t.Roster.Rejected.Full.Add(1)
	case known != nil && !t.Roster.ReliesOnHomesLocked(known) && r.Stamp <= known.Stamp: // the instance has since become a member
	case r.Leaving:
		t.Roster.ApplyLocked(r)
	default:
		delete(t.unreported, r.Key)
		t.stopListeningLocked(r.Key)
		t.Roster.ApplyLocked(r.With(roster.Alive))
	}
}

// ApplyHomeListLocked stores a leaf's verified HomeList if it is newer than the known one. It then discards the reports
// of former homes.
func (t *Tracker) ApplyHomeListLocked(key string, list wire.HomeList) {
	known := t.Table.Get(key)
	if known == nil || !known.Leaf || list.Number <= known.HomeList.Number {
		// Every home forwards a copy of the list, so duplicates and outdated copies are normal.
		return
	}
	t.Roster.StoreLocked(known.WithHomeList(list))
	for _, hc := range t.conns.Homes {
		if !slices.Contains(list.Homes, hc.Name) {
			// A former home cannot keep the leaf alive.
			delete(hc.Alive, key)
		}
	}
}

// takeOverLocked starts the grace period of an instance if the homes now determine its liveness.
func (t *Tracker) takeOverLocked(r *roster.Record) {
	if known := t.Table.Get(r.Key); known != nil {
		t.updateWatchLocked(known) // this node may have changed its role
	}
	if t.Roster.ReliesOnHomesLocked(r) {
		t.FailUnlessReportedLocked(r.Key)
	}
}

// discardReportsLocked starts the grace period of the instances that only a lost home reported as alive.
func (t *Tracker) discardReportsLocked(hc *homeconn.Home) {
	if hc.Listed && t.Roster.IsLeaf() && !t.feeds[hc].isWatch() {
		t.lastAlive = hc.Alive
	}
	delete(t.feeds, hc)
	for key := range hc.Alive {
		t.FailUnlessReportedLocked(key)
	}
}

// forgetLocked drops all reports about an instance that was removed from the table.
func (t *Tracker) forgetLocked(r *roster.Record) {
	for hc, f := range t.feeds {
		delete(hc.Alive, r.Key)
		delete(f.claimed, r.Key)
		delete(f.referrals, r.Key)
	}
	delete(t.unreported, r.Key)
	t.stopListeningLocked(r.Key)
}

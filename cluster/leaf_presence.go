package cluster

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
)

// presence derives liveness from the reports of homes, for the nodes that memberlist does not probe. It reads each
// homeConn, whether this node dialed it as a leaf (leaf_connect.go) or as a member (leaf_watcher.go). Node.mu guards its
// fields.
//
// Such a node is alive while some home reports it as alive. A member accepts these reports only about leaves, and only
// from a home in the leaf's newest HomeList. A leaf accepts them about all nodes and from either of its homes, so one
// home can neither hide a member nor declare it failed.
type presence struct {
	node    *Node
	conns   []*homeConn
	watches map[string]*homeWatch // by the home's key
	// unreported maps each instance that no home reports as alive to the elapsed steps of its grace period.
	unreported map[string]int
	listening  map[string]context.CancelFunc // instances whose liveness is determined from direct traffic; see listenFor
	failing    bool                          // failUnreported is running
	changed    await.Notifier
}

func newPresence(n *Node) *presence {
	return &presence{
		node:       n,
		watches:    make(map[string]*homeWatch),
		unreported: make(map[string]int),
		listening:  make(map[string]context.CancelFunc),
	}
}

// nextChange returns a channel that is closed when a home has sent its list or its connection has closed.
func (pr *presence) nextChange() <-chan struct{} { return pr.changed.Next() }

func (pr *presence) noteChange() { pr.changed.Notify() }

// grace returns how long an instance stays alive after the last home has stopped reporting it. That gives a leaf time
// to find another home.
func (pr *presence) grace() time.Duration { return 3 * pr.node.settings.heartbeatInterval() / 2 }

// followLocked builds the FrameFollow in which a leaf summarizes its member list for a home. Node.mu is held.
func (pr *presence) followLocked(hc *homeConn) *wire.Follow {
	n := pr.node
	selection := n.demand.selectionLocked(hc)
	follow := &wire.Follow{Sums: bucketSums(selection, n.key)}
	hc.claimed = make(map[string]*roster.Record)
	for _, r := range selection {
		switch {
		case !isFed(r, n.key) || r.Status == roster.Left:
			// The record is in no digest, so the home assumes nothing about it.
		case r.Alive() || n.homes.wasLastAliveLocked(r.Key) && r.CertificateErr == nil:
			// Claim a node as alive even if it was marked as failed when this leaf lost its homes, so that the home
			// need not resend it.
			hc.claimed[r.Key] = r
		default:
			follow.Failed = append(follow.Failed, r.Instance)
		}
	}
	return follow
}

func (pr *presence) handleFrame(hc *homeConn, kind byte, body []byte) error {
	switch kind {
	case wire.FrameMsg:
		pr.handleMsg(body)
	case wire.FrameEntry:
		entry, err := wire.ParseEntry(body)
		if err != nil {
			return err
		}
		pr.handleEntry(hc, entry)
	case wire.FrameListed:
		pr.handleListed(hc, wire.ParseListed(body))
	case wire.FrameKey:
		pr.node.homes.noteKey(string(body))
	default:
		return pr.node.protocols.homeFrame(hc, kind, body)
	}
	return nil
}

// listAgainRate limits how often a node reconnects to a home to recover a missing record. Reconnecting does not help if
// the node keeps rejecting that record.
var listAgainRate = pace.Rate{Every: 10 * time.Minute, Burst: 1}

// listAgainAfterNewCharter closes the connections on which entries were rejected under an earlier charter. A home does
// not resend an unchanged entry, but a new connection resynchronizes the lists.
func (pr *presence) listAgainAfterNewCharter() {
	pr.node.mu.Lock()
	defer pr.node.mu.Unlock()
	for _, hc := range pr.conns {
		select {
		case <-hc.listAgain:
			hc.listAgain = nil
			hc.conn.Close()
		default:
		}
	}
}

func (pr *presence) handleEntry(hc *homeConn, entry wire.Entry) {
	n := pr.node
	var identityChanged <-chan struct{}
	if n.identity != nil {
		identityChanged = n.identity.Changed()
	}
	r, list, err := pr.verifyEntry(entry)
	if err != nil {
		n.quiet.Warn("rejected a home's report about a node", "home", hc.name, "err", err)
		entry.Alive = false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Contains(pr.conns, hc) || entry.Key == n.key {
		// The connection was dropped while the entry was verified, or the entry is about this node.
		return
	}
	if hc.listAgain == nil && (errors.Is(err, charter.ErrUnknownGrant) || errors.Is(err, charter.ErrUnknownIssuer)) {
		hc.listAgain = identityChanged
	}
	delete(hc.claimed, entry.Key)
	delete(hc.unlisted, entry.Key)
	delete(hc.reportsAlive, entry.Key)
	hc.noteReferralLocked(entry)
	r = cmp.Or(r, n.table.Get(entry.Key))
	if r == nil && entry.Alive && n.demand.isInSyncLocked(hc) && n.limiter.Allow("list again "+hc.name, listAgainRate) {
		hc.conn.Close() // this node expired the record before the home did, so reconnect to resynchronize
	}
	known := n.table.Get(entry.Key)
	switch {
	case r == nil:
		return
	case entry.Down != 0 && n.settings.Observer && !n.selfLocked().Leaf && known == nil:
		// The node went down before this observer learned of it, so it appears neither in gossip nor in a home's list
		// of leaves.
		if !r.Leaving {
			r = r.With(roster.Failed)
		}
		if !n.isStaleLocked(r) && n.table.HasCapacityFor(r) {
			n.storeLocked(r.WithHomeList(wire.HomeList{Homes: entry.Homes}))
		}
	case !pr.reliesOnHomesLocked(r):
		return // the instance is a member, whose liveness memberlist determines
	case n.selfLocked().Leaf:
		n.conflicts.noteOwnNameLocked(r)
		pr.applyEntryAsLeafLocked(hc, r, entry)
	default:
		n.conflicts.noteOwnNameLocked(r)
		pr.applyEntryAsMemberLocked(hc, r, entry.Alive, list)
	}
	if n.followsHomesLocked() {
		pr.applyAgeLocked(hc, entry, known)
	}
	// Keep reports only about live records. Reports about rejected ones would otherwise accumulate.
	if !n.table.Get(r.Key).Alive() {
		delete(hc.reportsAlive, r.Key)
	}
	n.demand.pruneNamesLocked(r.Name) // the leaf may no longer match any selector
}

// applyAgeLocked updates a departed node's record with the time at which it went down, and whether it has been
// forgotten. known is the record from before the entry was applied, or nil. Node.mu is held.
func (pr *presence) applyAgeLocked(hc *homeConn, entry wire.Entry, known *roster.Record) {
	r := pr.node.table.Get(entry.Key)
	if r == nil || r.Alive() || r.CertificateErr != nil {
		return
	}
	dated := *r
	switch {
	case entry.Down != 0:
		dated.Since, dated.Undated = time.Now().Add(-entry.Age), false
		dated.Forgotten = r.Forgotten || entry.Down == wire.DownForgotten
	case known.Alive() && hc.listed, known != nil && known.Status == r.Status:
		return // this node observed the change itself, so its own time is accurate
	default:
		dated.Undated = true
	}
	pr.node.storeLocked(&dated)
}

// forgetLocked drops all reports about an instance that was removed from the table. Node.mu is held.
func (pr *presence) forgetLocked(key string) {
	for _, hc := range pr.conns {
		delete(hc.reportsAlive, key)
		delete(hc.claimed, key)
		delete(hc.referrals, key)
	}
	delete(pr.unreported, key)
	pr.stopListeningLocked(key)
}

// verifyEntry verifies and returns an entry's record and HomeList, either of which may be absent.
func (pr *presence) verifyEntry(entry wire.Entry) (r *roster.Record, list wire.HomeList, err error) {
	n := pr.node
	if len(entry.Record) == 0 {
		return nil, list, nil
	}
	if len(entry.Certificate) > 0 {
		_ = friend.Of(n.identity).Remember(entry.Certificate) // if the certificate is invalid, parseRecord fails too
	}
	r, err = n.verifier.parseRecord(entry.Record, netip.AddrPort{})
	if err == nil && r.Key != entry.Key {
		err = errors.New("the record belongs to another instance")
	}
	if err == nil && len(entry.HomeList) > 0 {
		list, err = n.verifier.parseHomeList(r, entry.HomeList)
	}
	if err != nil {
		return nil, wire.HomeList{}, err
	}
	return r, list, nil
}

// applyEntryAsMemberLocked applies a home's report about its leaf r. Node.mu is held.
func (pr *presence) applyEntryAsMemberLocked(hc *homeConn, r *roster.Record, alive bool, list wire.HomeList) {
	if known := pr.node.table.Get(r.Key); known != nil && known.HomeList.Number > list.Number {
		// Another home has delivered a newer list, which may no longer include this home.
		list = known.HomeList
	}
	switch {
	case r.Leaving:
		// The goodbye is signed by the leaf, so it is accepted from any home.
		pr.applyReportLocked(r)
	case alive && slices.Contains(list.Homes, hc.name):
		hc.reportsAlive[r.Key] = true
		pr.applyReportLocked(r.WithHomeList(list))
		pr.applyHomeListLocked(r.Key, list)
	default:
		// The home has lost the leaf, or the leaf has chosen other homes.
		pr.failUnlessReportedLocked(r.Key)
	}
}

// applyEntryAsLeafLocked applies a home's report about r. A failure applies without a grace period, because the home
// has already waited. Node.mu is held.
func (pr *presence) applyEntryAsLeafLocked(hc *homeConn, r *roster.Record, entry wire.Entry) {
	n := pr.node
	list := wire.HomeList{Homes: entry.Homes}
	known := n.table.Get(r.Key)
	switch {
	case entry.Alive || r.Leaving:
		hc.reportsAlive[r.Key] = true
		pr.applyReportLocked(r.WithHomeList(list))
	case pr.isReportedAliveLocked(r.Key):
		// Another home still reports the node as alive.
		// If r is a home, that report may be its own, so check that the homes still respond.
		if r.Home {
			n.homes.checkLocked()
		}
		return
	case known == nil && !n.isStaleLocked(r) && n.table.HasCapacityFor(r):
		// The node failed before this leaf learned of it.
		n.storeLocked(r.With(roster.Failed))
	case known != nil && known.Status != roster.Left && r.Stamp > known.Stamp && !r.Contradicts(known):
		// The node changed its record and then failed, and this leaf missed both.
		n.storeLocked(r.With(roster.Failed).Inherit(known))
	default:
		pr.failUnheardLocked(r.Key)
	}
	if now := n.table.Get(r.Key); now != nil && now.Leaf && !slices.Equal(now.HomeList.Homes, list.Homes) {
		n.storeLocked(now.WithHomeList(list))
	}
}

// handleListed handles the end of a home's initial list. equal is a bit mask of the buckets in which the home's digests
// match the leaf's. In those buckets, the nodes that the leaf listed as alive are confirmed as alive.
func (pr *presence) handleListed(hc *homeConn, equal uint64) {
	n := pr.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if hc.listed || !slices.Contains(pr.conns, hc) {
		return
	}
	for key, r := range hc.claimed {
		if now := n.table.Get(key); now != nil && equal&(1<<bucketOf(r)) != 0 {
			hc.reportsAlive[key] = true
			pr.applyReportLocked(now)
		}
	}
	n.homes.noteUnlistedLocked(hc)
	hc.claimed = nil
	hc.listed = true
	n.demand.noteListedLocked()
	n.homes.noteListedLocked()
	pr.changed.Notify()
}

// applyReportLocked applies the record of an instance that a home reports as alive, or whose goodbye a home has
// forwarded. Node.mu is held.
func (pr *presence) applyReportLocked(r *roster.Record) {
	n := pr.node
	known := n.table.Get(r.Key)
	switch {
	case n.table.HasLeft(r.Key), r.CertificateErr != nil:
		// No home can undo a goodbye, or make a certificate valid.
	case known == nil && n.isStaleLocked(r):
		n.count(&n.stats.Rejected.Stale)
	case known == nil && !n.table.HasCapacityFor(r):
		n.count(&n.stats.Rejected.Members)
	case known != nil && !pr.reliesOnHomesLocked(known) && r.Stamp <= known.Stamp: // the instance has since become a member
	case r.Leaving:
		n.applyLocked(r)
	default:
		delete(pr.unreported, r.Key)
		pr.stopListeningLocked(r.Key)
		n.applyLocked(r.With(roster.Alive))
	}
}

// applyHomeListLocked stores a leaf's verified HomeList if it is newer than the known one. It then discards the
// reports of former homes, and closes the connections to the leaf if it has moved. Node.mu is held.
func (pr *presence) applyHomeListLocked(key string, list wire.HomeList) {
	n := pr.node
	known := n.table.Get(key)
	if known == nil || !known.Leaf || list.Number <= known.HomeList.Number {
		// Every home forwards a copy of the list, so duplicates and outdated copies are normal.
		return
	}
	n.storeLocked(known.WithHomeList(list))
	for _, hc := range pr.conns {
		if !slices.Contains(list.Homes, hc.name) {
			// A former home cannot keep the leaf alive.
			delete(hc.reportsAlive, key)
		}
	}
	if list.Moves != known.HomeList.Moves && known.HomeList.Number != 0 && !known.Observer {
		// The address of the leaf or its router has changed, so connections to the old address are dead.
		n.dialer.closeConns(func(route conns.Route) bool { return route.Peer == known.Name && route.LeavesSite() })
	}
}

// Node.mu is held.
func (pr *presence) hasListLocked() bool {
	return slices.ContainsFunc(pr.conns, func(hc *homeConn) bool { return hc.listed })
}

// Node.mu is held.
func (pr *presence) isReportedAliveLocked(key string) bool {
	return pr.node.homeServer.vouchesForLocked(key) || slices.ContainsFunc(pr.conns, func(hc *homeConn) bool { return hc.reportsAlive[key] })
}

// failUnlessReportedLocked marks a live instance as failed after the grace period, unless a home reports it as alive by
// then. Node.mu is held.
func (pr *presence) failUnlessReportedLocked(key string) {
	if _, waits := pr.unreported[key]; waits || !pr.node.table.Get(key).Alive() || pr.isReportedAliveLocked(key) {
		return
	}
	pr.unreported[key] = 0
	if !pr.failing {
		pr.failing = pr.node.spawn(pr.failUnreported)
	}
}

// failUnreported marks an instance as failed once no home has reported it as alive for the grace period. It returns
// when no such instances remain.
func (pr *presence) failUnreported() {
	n := pr.node
	// Count the grace period in steps, so that a stall of this process uses up only one step.
	const steps = 12
	for await.Sleep(n.ctx, pr.grace()/steps) {
		n.mu.Lock()
		for key := range pr.unreported {
			pr.unreported[key]++
			if pr.isReportedAliveLocked(key) {
				delete(pr.unreported, key)
			} else if pr.unreported[key] > steps {
				delete(pr.unreported, key)
				pr.failUnheardLocked(key)
			}
		}
		pr.failing = len(pr.unreported) > 0
		done := !pr.failing
		n.mu.Unlock()
		if done {
			return
		}
	}
}

// Node.mu is held.
func (pr *presence) addConnLocked(hc *homeConn) {
	pr.conns = append(pr.conns, hc)
	pr.node.protocols.homeConnectedLocked(hc)
}

// controlConnsToLocked returns the connections to homes that can forward a user message to an instance, responsive
// ones first. Node.mu is held.
func (pr *presence) controlConnsToLocked(key string) []*control.Conn {
	var prompt, late []*control.Conn
	for _, hc := range pr.conns {
		switch {
		case !pr.node.selfLocked().Leaf && !hc.reportsAlive[key]:
			// A home passes a member's messages only to its own leaves.
		case hc.conn.IsLate():
			late = append(late, hc.conn)
		default:
			prompt = append(prompt, hc.conn)
		}
	}
	return append(prompt, late...)
}

// hangUpLocked closes the connections to all homes, which causes them to be redialed. Node.mu is held.
func (pr *presence) hangUpLocked() {
	for _, hc := range pr.conns {
		hc.conn.Close()
	}
}

// hangUpOnLocked is like hangUpLocked for a single home. Node.mu is held.
func (pr *presence) hangUpOnLocked(name string) {
	for _, hc := range pr.conns {
		if hc.name == name {
			hc.conn.Close()
		}
	}
}

// dropConnLocked closes a control connection and discards that home's reports. Node.mu is held.
func (pr *presence) dropConnLocked(hc *homeConn) {
	hc.conn.Close()
	pr.conns = slices.DeleteFunc(pr.conns, func(other *homeConn) bool { return other == hc })
	pr.node.protocols.homeDroppedLocked(hc)
	for key := range hc.reportsAlive {
		pr.failUnlessReportedLocked(key)
	}
}

// Node.mu is held.
func (pr *presence) dropConnsLocked() {
	for _, hc := range slices.Clone(pr.conns) {
		pr.dropConnLocked(hc)
	}
	pr.changed.Notify()
}

func (pr *presence) homesOf(leaf *roster.Record) (homes []dial.Home) {
	n := pr.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	n.homes.checkLocked()
	for _, hc := range pr.conns {
		if n.selfLocked().Leaf || hc.reportsAlive[leaf.Key] {
			homes = append(homes, dial.Home{Name: hc.name, RoundTrip: hc.conn.RoundTrip(), Late: hc.conn.IsLate()})
		}
	}
	return homes
}

// timeAt estimates the current time on a member's clock. A leaf that is not connected to that member uses the clock of
// one of its homes, which it trusts more than its own.
func (pr *presence) timeAt(member string) time.Time {
	n := pr.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, hc := range pr.conns {
		if hc.name == member {
			return hc.now()
		}
	}
	if n.selfLocked().Leaf && len(pr.conns) > 0 {
		return pr.conns[0].now()
	}
	return time.Now()
}

func (pr *presence) handleMsg(body []byte) {
	if key, msg := wire.CutAddressed(body); key == pr.node.key {
		pr.node.handleMsg(msg)
	}
}

// reliesOnHomesLocked reports whether this node relies on homes for r's liveness, rather than on memberlist and
// liveness checks. Node.mu is held.
func (pr *presence) reliesOnHomesLocked(r *roster.Record) bool {
	return (r.Leaf || pr.node.selfLocked().Leaf) && r.Key != pr.node.key
}

// A leaf normally counts as alive while a home reports it. Direct traffic from the leaf counts too, as do its answers
// to probes from the same site. Losing a home or an uplink therefore does not mark a working peer as failed.

const (
	// silentHeartbeats is the number of heartbeat intervals without direct traffic after which an instance that no home
	// reports is marked as failed.
	silentHeartbeats = 4

	// returnTime is how long after an instance's last direct traffic the node still expects it to return soon.
	returnTime = time.Minute

	// neighborCheckSpacing is multiplied by the number of instances that listenFor monitors to give the minimum
	// interval between checks of each. It spreads out the handshakes in a large site.
	neighborCheckSpacing = 100 * time.Millisecond
)

// failUnheardLocked is called when no home reports an instance as alive. It marks the instance as failed, unless direct
// traffic shows that it is alive. Node.mu is held.
func (pr *presence) failUnheardLocked(key string) {
	n := pr.node
	r := n.table.Get(key)
	cutOff := n.selfLocked().Leaf && !n.homes.isOnlineLocked()
	switch {
	case !r.Alive() || !pr.reliesOnHomesLocked(r) || pr.listening[key] != nil:
		// The instance is already down, or memberlist or listenFor determines its liveness. The next case fails an
		// observer immediately, and also a member whose failure a responsive home has confirmed.
	case r.Observer || !r.Leaf && !cutOff:
		n.storeLocked(r.With(roster.Failed))
	default:
		// The instance may still be reachable directly, if it is a leaf or if this node has lost its own homes.
		ctx, stop := context.WithCancel(n.ctx)
		pr.listening[key] = stop
		n.spawn(func() { pr.listenFor(ctx, r, cutOff) })
	}
}

// Node.mu is held.
func (pr *presence) stopListeningLocked(key string) {
	if stop := pr.listening[key]; stop != nil {
		stop()
		delete(pr.listening, key)
	}
}

// listenFor determines r's liveness from direct traffic until stopListeningLocked is called. cutOff means that this
// node has no responsive home. To detect a crash quickly, the first check counts only traffic from the grace period,
// and dials r only if cutOff is set.
func (pr *presence) listenFor(ctx context.Context, r *roster.Record, cutOff bool) {
	n := pr.node
	isNeighbour := func() bool { return r.Leaf && n.isLeaf() && n.dialer.IsNeighbor(ctx, r) }
	isHeard := func() bool { return n.dialer.hasHeard(r, silentHeartbeats*n.settings.heartbeatInterval()) }
	alive := n.dialer.hasHeard(r, pr.grace()) || cutOff && isNeighbour()
	for {
		heardLately := n.dialer.hasHeard(r, returnTime)
		delay := pr.applyLiveness(ctx, r.Key, alive, heardLately)
		if !await.Sleep(ctx, delay) {
			return
		}
		if !alive && !heardLately {
			// The instance is unlikely to return soon, so a leaf in sleep mode checks it less often.
			n.homes.sleepUnless(ctx, isHeard)
		}
		alive = isHeard() || isNeighbour()
	}
}

// applyLiveness marks an instance as alive or failed, and returns the delay until the next check. A leaf without a
// home keeps checking failed neighbors, because no other node would report their return.
func (pr *presence) applyLiveness(ctx context.Context, key string, alive, heardLately bool) time.Duration {
	n := pr.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch r := n.table.Get(key); {
	case ctx.Err() != nil:
		// stopListeningLocked was called during the check.
	case r == nil || r.Status == roster.Left || r.CertificateErr != nil || !pr.reliesOnHomesLocked(r) || pr.isReportedAliveLocked(key):
		// The instance is permanently gone, or memberlist or a home determines its liveness again.
		pr.stopListeningLocked(key)
	case alive && !n.isReplacedLocked(r):
		if !r.Alive() {
			n.applyLocked(r.With(roster.Alive))
		}
	default:
		if r.Alive() {
			n.storeLocked(r.With(roster.Failed))
		}
		if !r.Leaf || !n.homes.isHomelessLocked() || len(n.dialer.Candidates(r)) == 0 && !heardLately {
			// A home will report the instance's return, or this node has no way to detect it.
			pr.stopListeningLocked(key)
		}
	}
	return pace.Jitter(max(n.settings.heartbeatInterval(), time.Duration(len(pr.listening))*neighborCheckSpacing))
}

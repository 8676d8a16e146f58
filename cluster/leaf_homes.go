package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// This file chooses the homes of a leaf. A leaf prefers the homes that it had: then neither its return from a sleep nor
// that of a thousand leaves changes what the others know about it.

const (
	// wantedHomes is how many homes a leaf keeps, unless it is an observer; see wanted and spreadFromSeed.
	// The doctor's check leaf_homes and the manual assume this number.
	wantedHomes = 2

	// homePool is how many members all leaves choose from while those have room. Every member watches every home.
	homePool = 16

	// attemptGap is how long an unanswered attempt keeps others from starting. The kernel repeats a SYN after ever
	// longer pauses, so a fresh one finds sooner that the network is back.
	attemptGap    = time.Second
	maxAttemptGap = 16 * time.Second
	maxSpareGap   = 10 * time.Minute // between attempts at one member, while another is a home
	attemptTime   = 3 * time.Second  // for a dial, beside its round trips
)

// attemptRate bounds the attempts while every one fails at once, as without a route.
var attemptRate = pace.Rate{Every: 250 * time.Millisecond, Burst: 8}

// homes implements this node's role as a leaf, which cannot be dialed and therefore stays connected to members called
// its homes. It chooses them, maintains the control connections (leaf_connect.go), and joins the cluster through them
// (leaf_join.go). Node.mu guards all fields after the first block.
type homes struct {
	node       *Node
	wakeup     chan struct{}  // buffered: wakes keep
	restEnded  await.Notifier // see leaf_powersave.go
	seedLocks  sync.Map       // by the address of a seed; see lockSeed
	latestTrip atomic.Int64   // the round trip to the latest home

	conns       []*homeConn
	tried       map[string]*dialState // by the member's name
	sources     map[string]connSource // where each home has last seen this leaf
	lastVouches map[string]bool       // the instances that were alive when the last home was lost
	signer      []byte                // the certificate that the HomeList is signed with
	joining     int                   // calls of joinAtSeed under way
	wasAlone    bool                  // when the first of those calls began
	redialAt    time.Time             // no lost home is replaced before, while another answers; see leaf_balance.go
	isMoving    bool                  // an attempt of rehome is under way

	// See phase and outage.
	admitted   bool      // a home has taken this node since it became a leaf
	lostAt     time.Time // when a connection to a home last closed, or this node started as a leaf
	eagerUntil time.Time // the end of phaseEager
	outage     outage
}

func newHomes(n *Node) *homes {
	return &homes{
		node:    n,
		wakeup:  make(chan struct{}, 1),
		tried:   make(map[string]*dialState),
		sources: make(map[string]connSource),
		lostAt:  time.Now(),
	}
}

// wake has keep look at the homes again.
func (h *homes) wake() { await.Signal(h.wakeup) }

// roundTrip returns the round trip to the latest home.
func (h *homes) roundTrip() time.Duration { return time.Duration(h.latestTrip.Load()) }

// allLocked returns the connections to homes. Node.mu is held.
func (h *homes) allLocked() []*homeConn { return slices.Clone(h.conns) }

// countLocked returns the number of connections to homes. Node.mu is held.
func (h *homes) countLocked() int { return len(h.conns) }

// namesLocked returns the sorted names of the homes that this leaf is connected to. Node.mu is held.
func (h *homes) namesLocked() (names []string) {
	for _, hc := range h.conns {
		names = append(names, hc.name)
	}
	slices.Sort(names)
	return names
}

// isHome reports whether this leaf has a working connection to the member of that name.
func (h *homes) isHome(name string) bool {
	h.node.mu.RLock()
	defer h.node.mu.RUnlock()
	return h.isHomeLocked(name)
}

// isHomeLocked is isHome while Node.mu is held.
func (h *homes) isHomeLocked(name string) bool {
	return slices.ContainsFunc(h.conns, func(hc *homeConn) bool { return hc.name == name && !hc.conn.IsLate() })
}

// wasLastAliveLocked reports whether an instance was alive when the last home was lost. Node.mu is held.
func (h *homes) wasLastAliveLocked(key string) bool { return h.lastVouches[key] }

// noteListedLocked follows the whole list of a home. Node.mu is held.
func (h *homes) noteListedLocked() {
	h.lastVouches = nil
	if h.node.selfLocked().Leaf && !h.admitted {
		h.admitted = true
		h.node.reachability.noteAdmittedLocked()
	}
	if h.introduceLocked() { // before keep closes a connection that it does not need
		h.node.joiner.wakeRejoin()
	}
	h.restEnded.Notify() // rejoin may have found this home at a seed
	h.wake()
}

// resetLocked forgets the connections to homes when this node becomes a leaf or a member. The caller closes them.
// Node.mu is held.
func (h *homes) resetLocked() {
	h.admitted = false
	h.conns = nil
	h.lostAt = time.Now()
}

// ageOf returns how far t is from now, by the clock that favours it: this node's or, at a leaf, that of a home.
func (h *homes) ageOf(t time.Time) time.Duration {
	age := time.Since(t).Abs()
	h.node.mu.RLock()
	defer h.node.mu.RUnlock()
	for _, hc := range h.conns {
		age = min(age, hc.now().Sub(t).Abs())
	}
	return age
}

func (h *homes) wanted() int {
	if h.node.settings.Observer {
		return 1
	}
	return wantedHomes
}

// sortByHash puts records into an order that depends only on their names and on salt.
func sortByHash(records []*roster.Record, salt string) {
	hashes := make(map[*roster.Record]uint64, len(records))
	for _, r := range records {
		hashes[r] = hashOfName(r.Name, salt)
	}
	slices.SortFunc(records, func(a, b *roster.Record) int { return cmp.Compare(hashes[a], hashes[b]) })
}

func hashOfName(name, salt string) uint64 {
	sum := sha256.Sum256([]byte(salt + " " + name))
	return binary.BigEndian.Uint64(sum[:])
}

// maintain replaces the homes that are lost or late, until the node stops.
func (h *homes) maintain() {
	for {
		h.findHomes()
		select {
		case <-h.wakeup:
		case <-h.node.ctx.Done():
			return
		}
	}
}

// findHomes makes attempts for as long as homes are lacking.
func (h *homes) findHomes() {
	n := h.node
	attempts, cancel := context.WithCancel(n.ctx)
	defer cancel() // a late home may have answered after all
	var candidates []*roster.Record
	var listed time.Time
	var generation uint64
	var policy <-chan struct{} // stands for the identity by which they were listed
	var woke time.Time         // from the latest rest
	for h.needsHomes() && !n.stopping() {
		if time.Since(woke) >= wakeTime && h.rest(n.ctx) {
			woke = time.Now()
		}
		if now := n.view.version(); now != generation || policy != n.identity.Changed() || time.Since(listed) > reloadInterval {
			policy = n.identity.Changed()
			candidates = h.node.homeCandidates()
			listed = time.Now()
			generation = now
		}
		delay := attemptRate.Every
		if urgent := h.startAttempts(attempts, slices.Clone(candidates)); !urgent {
			delay = h.untilNextAttempt()
		}
		select {
		case <-time.After(delay):
		case <-h.wakeup:
		case <-n.ctx.Done():
		}
	}
}

// untilNextAttempt returns how long seek may wait while a home answers and no member is worth an attempt.
func (h *homes) untilNextAttempt() time.Duration {
	n := h.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	if slices.ContainsFunc(h.conns, func(hc *homeConn) bool { return hc.conn.IsLate() }) {
		return n.settings.heartbeatInterval() // nothing tells of its echo
	}
	pause := n.ticker.Until(reloadInterval) // the policy may allow other homes by then
	if wait := time.Until(h.redialAt); wait > 0 {
		pause = min(pause, wait)
	}
	for _, t := range h.tried {
		if wait := time.Until(t.next); wait > 0 {
			pause = min(pause, wait)
		}
	}
	return pause
}

// needsHomes reports whether this node is a leaf with too few good homes, or a late one. With enough, it leaves the
// others. A late one is left to answer or to fall silent, which decides whether the splices there are given up.
func (h *homes) needsHomes() bool {
	n := h.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch h.phaseLocked() {
	case phaseUnadmitted:
		// A member needs no home, and a leaf finds its first one by joinAtSeed.
		return false
	case phaseOnline:
		h.outage.noteOnline()
	}
	kept := slices.DeleteFunc(slices.Clone(h.conns), func(hc *homeConn) bool { return !h.isGoodLocked(hc) || !hc.listed })
	if len(kept) < h.wanted() {
		return true
	}
	slices.SortStableFunc(kept, func(a, b *homeConn) int { return compareBool(a.yields, b.yields) })
	late := false
	for _, hc := range h.conns {
		switch {
		case hc.conn.IsLate():
			late = true
		case !hc.listed && !n.table.Current(hc.name).Alive():
			// The other homes do not list this one. Its list has the record that introduce needs.
		case !hc.listed && kept[len(kept)-1].yields:
			// This one replaces the yielding home when its list is complete.
		case !slices.Contains(kept[:h.wanted()], hc):
			// A temporary home, one that has left, or one too many.
			hc.conn.Close()
		}
	}
	clear(h.tried)
	return late
}

// isGoodLocked reports whether the leaf is content with a home. Node.mu is held.
func (h *homes) isGoodLocked(hc *homeConn) bool {
	home := h.node.table.Current(hc.name)
	return !hc.temporary && !hc.conn.IsLate() && (home == nil || home.Status != roster.Left)
}

// missingLocked returns how many further attempts the leaf should make now. Node.mu is held.
func (h *homes) missingLocked() (missing int, inProgress bool) {
	missing = h.wanted()
	for _, hc := range h.conns {
		if h.isGoodLocked(hc) {
			missing--
		}
	}
	for _, t := range h.tried {
		if t.inProgress() {
			missing--
			inProgress = true
		}
	}
	return missing, inProgress
}

// startAttempts dials as many candidates as homes are missing. It is not urgent to call it again if a home answers
// and no member is worth an attempt.
func (h *homes) startAttempts(ctx context.Context, candidates []*roster.Record) (urgent bool) {
	n := h.node
	n.mu.Lock()
	defer n.mu.Unlock()
	online := h.isOnlineLocked()
	maps.DeleteFunc(h.tried, func(name string, _ *dialState) bool { return n.table.Current(name) == nil })
	if online && time.Now().Before(h.redialAt) {
		return false
	}
	missing, inProgress := h.missingLocked()
	if online {
		h.outage.round = 0
	} else { // silence earns no pause then, so the members take turns
		slices.SortStableFunc(candidates, func(a, b *roster.Record) int { return h.unansweredAtLocked(a).Compare(h.unansweredAtLocked(b)) })
	}

	othersFirst := h.outage.isOthersRound()
	former := n.selfLocked().HomeList.Homes
	slices.SortStableFunc(candidates, func(a, b *roster.Record) int {
		return compareBool(slices.Contains(former, a.Name) == othersFirst, slices.Contains(former, b.Name) == othersFirst)
	})
	started := false
	for _, r := range candidates {
		t := h.dialStateOfLocked(r)
		if missing <= 0 || h.isHomeLocked(r.Name) || t.inProgress() || time.Now().Before(t.next) {
			continue
		}
		if !n.limiter.Allow("home attempt", attemptRate) {
			// Attempts fail as fast as they begin.
			return true
		}
		h.tried[r.Name] = t
		t.begun = time.Now()
		if online { // so the next turn is another member's
			t.next = time.Now().Add(2 * attemptGap)
		}
		n.spawn(func() { h.tryHome(ctx, r, t, online) })
		missing--
		started = true
	}
	if started {
		h.outage.round++
	}
	if started || inProgress || !online {
		return true
	}
	if missing > 0 { // no better member takes this leaf
		for _, hc := range h.conns {
			hc.temporary = false
		}
	}
	// No lost home is being tried any more, so the list stops naming it.
	h.updateHomeListLocked(dropLostHomes)
	return false
}

// compareBool sorts false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// How often a leaf with one home greets another member: while the home lists none as alive, as a revoked one soon
// does, and otherwise, since it may lie.
var (
	isolatedHomeCheckRate = pace.Rate{Every: 10 * time.Second, Burst: 1}
	singleHomeCheckRate   = pace.Rate{Every: 5 * time.Minute, Burst: 1}
)

// seekSecondOpinion is for a leaf that hears everything through one home, which would not pass on its own revocation.
func (h *homes) seekSecondOpinion() {
	n := h.node
	var home string
	n.mu.RLock()
	if len(h.conns) == 1 {
		home = h.conns[0].name
	}
	n.mu.RUnlock()
	if home == "" || !n.limiter.Allow("lone home", isolatedHomeCheckRate) {
		return
	}
	others := slices.DeleteFunc(n.gossipers(), func(r *roster.Record) bool {
		return r.Name == home || r.Status == roster.Left
	})
	isLone := !slices.ContainsFunc(others, (*roster.Record).Alive)
	if len(others) > 0 && (isLone || n.limiter.Allow("any home", singleHomeCheckRate)) {
		n.trust.Consult(n.dialer.Addr(others[rand.IntN(len(others))]))
	}
}

// The code below has the states of a leaf's search for homes: where the leaf stands (phase), and what it believes about
// its own network (outage).

// phase is where a leaf stands with its homes.
//
//	from          to          when
//	unadmitted    online      the first home has sent its member list
//	online        late        the echoes of all homes are overdue
//	late          online      an echo arrives, or a home accepts a new connection
//	online, late  eager       the last connection ends
//	eager         patient     eagerTime has passed
//	patient       eager       the host's network or the identity changes, or the host has slept
//	eager         online      a home accepts a connection
//	patient       online      the same
//	any           unadmitted  the node becomes a member
//
// A connection that ends before its member list starts no new eagerTime. So a patient leaf is patient again at once.
type phase int

const (
	phaseUnadmitted phase = iota // a member, or a leaf in its first join; keep makes no attempts
	phaseOnline                  // a home answers; further ones are sought with growing pauses
	phaseLate                    // connected, but no home answers; the leaf dials as if it had none
	phaseEager                   // without a home, and dialing every second
	phaseLazy                    // the same, but it may rest in between; see leaf_powersave.go
)

// phaseLocked derives the phase. It is not stored, since the clock alone makes some transitions. Node.mu is held.
func (h *homes) phaseLocked() phase {
	switch {
	case !h.admitted:
		return phaseUnadmitted
	case h.isOnlineLocked():
		return phaseOnline
	case len(h.conns) > 0:
		return phaseLate
	case time.Now().After(h.eagerUntil):
		return phaseLazy
	}
	return phaseEager
}

// isOnlineLocked reports whether some home answers. n.mu is held.
func (h *homes) isOnlineLocked() bool {
	return slices.ContainsFunc(h.conns, func(hc *homeConn) bool { return !hc.conn.IsLate() })
}

// isHomelessLocked reports whether this node is a leaf that hears of no other node. Node.mu is held.
func (h *homes) isHomelessLocked() bool {
	return h.node.selfLocked().Leaf && len(h.conns) == 0
}

// isFormerLeafLocked reports whether this node was a leaf before its restart, and has reached no member since. With
// LeafAuto, only a member can make it a leaf again. A former leaf remembers contacts, but has stored no member list.
// Node.mu is held.
func (h *homes) isFormerLeafLocked() bool {
	n := h.node
	if n.identity == nil || n.settings.Leaf != LeafAuto || n.settings.Observer || n.joiner.absent.wasMember || n.view.hasMetPeer() {
		return false
	}
	for _, p := range n.joiner.absent.peers {
		if p.Status != peercache.StatusUnknown {
			return false
		}
	}
	return len(n.joiner.absent.peers) > 0 && n.table.CountListed(roster.Failed) == 0
}

// isAdmittedLocked reports whether a home has taken this node since it became a leaf. Node.mu is held.
func (h *homes) isAdmittedLocked() bool { return h.admitted }

// networkState is what a leaf's attempts say about its own network.
//
//	from  to    when                                                             method
//	up    down  no home answers, and neither does a member that was no home      noteSilence
//	down  back  an attempt gets a TCP connection; the former homes' turn begins  noteConnected
//	back  up    a home answers                                                   noteOnline
type networkState int

const (
	networkUp networkState = iota
	networkDown
	networkBack // further silence is that of single members, so the former homes get only one turn
)

// outage decides between a leaf's former homes and other members. While no home answers, the leaf's own network is the
// likely cause, and the leaf should return to the same homes. But both may have gone.
type outage struct {
	network           networkState
	round             int       // of attempts, since a home last answered or the network came back
	preferFormerUntil time.Time // until when only former homes are taken
}

func (o *outage) noteSilence() {
	if o.network == networkUp {
		o.network = networkDown
	}
}

func (o *outage) noteConnected() {
	if o.network == networkDown {
		o.network = networkBack
		o.round = 0
		o.preferFormerUntil = time.Now().Add(2 * attemptGap)
	}
}

func (o *outage) noteOnline() {
	if o.network == networkBack {
		o.network = networkUp
	}
}

// prefersFormer reports whether the network has only just come back.
func (o *outage) prefersFormer() bool { return time.Now().Before(o.preferFormerUntil) }

// isOthersRound reports whether other members are dialed before the former homes, as in every third round.
func (o *outage) isOthersRound() bool { return o.round%3 == 2 }

// homeCandidates returns the members that may be homes, in the order of this node's preference: the live ones of the
// pool, the other live ones, and the failed ones.
func (n *Node) homeCandidates() []*roster.Record {
	candidates := slices.DeleteFunc(n.gossipers(), func(r *roster.Record) bool {
		return r.Key == n.key || r.Status == roster.Left || !wire.HasOnePort(r.Instance) || !mayBeHome(n.identity, r)
	})
	sortByHash(candidates, "")
	slices.SortStableFunc(candidates, func(a, b *roster.Record) int { return cmp.Compare(a.Status, b.Status) }) // alive, failed
	alive := slices.IndexFunc(candidates, func(r *roster.Record) bool { return !r.Alive() })
	if alive < 0 {
		alive = len(candidates)
	}
	sortByHash(candidates[:min(alive, homePool)], n.name)
	return candidates
}

// poolAddrs returns the addresses of the members that this node prefers as homes.
func (h *homes) poolAddrs() (addrs []netip.AddrPort) {
	candidates := h.node.homeCandidates()
	for _, r := range candidates[:min(len(candidates), homePool)] {
		addrs = append(addrs, h.node.dialer.Addr(r))
	}
	return addrs
}

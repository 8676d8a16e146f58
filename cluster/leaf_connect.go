package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// This file connects a leaf to one home, with backoff between attempts, and serves that connection.

// dialState holds the attempts to connect to one member.
type dialState struct {
	member     *roster.Record // as it was last
	next       time.Time      // not before
	failures   int
	begun      time.Time // of the latest attempt that has no TCP connection yet
	handshakes int       // attempts that have one

	result attemptResult // of the latest attempt that has ended, and was not abandoned
	err    error         // of that attempt
}

func (t *dialState) inProgress() bool { return t.handshakes > 0 || time.Since(t.begun) < attemptGap }

// dialStateOfLocked returns the attempts at a member.
// Its earlier failures do not count once it has restarted, moved or come back. Node.mu is held.
func (h *homes) dialStateOfLocked(r *roster.Record) *dialState {
	t := cmp.Or(h.tried[r.Name], &dialState{member: r})
	if r.Key != t.member.Key || !slices.Equal(r.Addrs(), t.member.Addrs()) || r.Alive() && !t.member.Alive() {
		t.next = time.Time{}
		t.failures = 0
	}
	t.member = r
	return t
}

// unansweredAtLocked returns when the latest attempt at a member began, if that has had no answer. Node.mu is held.
func (h *homes) unansweredAtLocked(r *roster.Record) time.Time {
	if t := h.tried[r.Name]; t != nil {
		return t.begun
	}
	return time.Time{}
}

// attemptResult is how an attempt has ended. It decides when that member is dialed again:
//
//	result               beside a home that answers  otherwise
//	accepted, abandoned  after attemptGap            after attemptGap
//	rejected, refused    backoff to maxSpareGap      backoff to maxAttemptGap
//	unanswered           backoff to maxSpareGap      at its next turn, since this leaf's network may be at fault
type attemptResult int

const (
	attemptAccepted   attemptResult = iota // the member is a home now
	attemptAbandoned                       // this leaf has enough homes, waits for a former one, or stops
	attemptRejected                        // TCP has connected, and the handshake or the hello has failed
	attemptRefused                         // nothing listens at the port
	attemptUnanswered                      // silence, or no route
)

func resultOf(err error, connected bool) attemptResult {
	switch {
	case err == nil:
		return attemptAccepted
	case errors.Is(err, context.Canceled):
		return attemptAbandoned
	case connected:
		return attemptRejected
	case sockerr.Refused(err):
		return attemptRefused
	}
	return attemptUnanswered
}

// homeAttempt is one dial of a trial. Several may be under way at one member; see attemptGap.
type homeAttempt struct {
	state     *dialState
	isFormer  bool // this leaf's HomeList names the member
	isSpare   bool // another home answered when it began
	connected bool // TCP has, and the attempt counts in trial.handshakes
}

// tryHome makes one attempt to connect to r, and records its result in t. isSpare says that another home answers.
func (h *homes) tryHome(ctx context.Context, r *roster.Record, t *dialState, isSpare bool) {
	n := h.node
	dialing, cancel := mlnet.WithRoundTripTimeout(ctx, attemptTime, exchangeTrips)
	defer cancel()
	a := &homeAttempt{state: t, isSpare: isSpare, isFormer: slices.Contains(n.record(n.key).HomeList.Homes, r.Name)}
	_, err := h.connect(dialing, n.dialer.directPath(r), n.dialer.Addr(r), func() {
		mlnet.ExtendDeadline(dialing, n.settings.streamTimeout())
		if !h.beginHandshake(a) {
			cancel()
		}
	})
	if err == errAlreadyHome && h.isHome(r.Name) {
		err = nil // a concurrent attempt at the same member has succeeded
	}
	h.endAttempt(a, err)
	h.wake()
}

// beginHandshake follows TCP's handshake, and reports whether the attempt goes on.
func (h *homes) beginHandshake(a *homeAttempt) bool {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.outage.noteConnected()
	a.state.begun = time.Time{}
	if !a.isFormer && h.outage.isFormersTurn() {
		// The attempt has only shown that the network is back.
		return false
	}
	if a.state.handshakes > 0 {
		// Both ends keep only the newest connection. If concurrent ones finished in a different order at each end, both
		// would be closed, and the leaf would lose this home.
		return false
	}
	a.connected = true
	a.state.handshakes++
	return true
}

// endAttempt applies the table of attemptResult.
func (h *homes) endAttempt(a *homeAttempt, err error) {
	n := h.node
	n.mu.Lock()
	defer n.mu.Unlock()
	t := a.state
	if a.connected {
		t.handshakes--
	}
	result := resultOf(err, a.connected)
	if result != attemptAbandoned {
		t.result = result
		t.err = err
	}
	online := h.isOnlineLocked()
	isSpare := a.isSpare && online // else the failure may have been that of this leaf's network
	switch result {
	case attemptAccepted, attemptAbandoned:
		t.next = time.Now().Add(attemptGap) // should the home hang up at once
	case attemptRejected, attemptRefused:
		t.begun = time.Time{}
		h.backOffLocked(t, isSpare)
	case attemptUnanswered:
		if isSpare {
			h.backOffLocked(t, isSpare)
		} else if !online && !a.isFormer && errors.Is(err, mlnet.ErrNoAnswer) {
			// Silent homes may just have crashed. A further silent member points to the network.
			h.outage.noteSilence()
		}
	}
	if result == attemptRejected {
		name := t.member.Name
		n.rejoinLog.Line("home "+name, slog.LevelInfo, "cannot use a member as a home for this leaf; retrying", "peer", name, "err", err)
	}
}

// backOffLocked counts a failure, and sets the time of the next attempt. Node.mu is held.
func (h *homes) backOffLocked(t *dialState, isSpare bool) {
	backoff := await.Backoff{Min: attemptGap, Max: maxAttemptGap}
	if isSpare {
		backoff.Max = maxSpareGap
	}
	delay := backoff.After(t.failures)
	if left := time.Until(h.eagerUntil) - attemptGap; left > 0 && h.phaseLocked() == phaseEager && h.node.settings.SavePower {
		// A pause that outlasts this phase would last for a whole rest.
		delay = min(delay, left)
	}
	t.next = time.Now().Add(delay)
	t.failures++
}

// resetBackoffsLocked ends the pauses that refusals have earned, which may be longer than eagerTime. Node.mu is held.
func (h *homes) resetBackoffsLocked() {
	for _, t := range h.tried {
		t.next = time.Now().Add(min(time.Until(t.next), attemptGap))
		t.failures = 0
	}
}

// clearDialStatesLocked makes every member worth an attempt again. Node.mu is held.
func (h *homes) clearDialStatesLocked() { clear(h.tried) }

// latestFailureLocked returns the error of the latest attempt at some member, or nil. One that has connected says most.
// Node.mu is held.
func (h *homes) latestFailureLocked() (err error) {
	for _, name := range slices.Sorted(maps.Keys(h.tried)) {
		if t := h.tried[name]; t.err != nil && (err == nil || t.result == attemptRejected) {
			err = fmt.Errorf("%s: %w", name, t.err)
		}
	}
	return err
}

// homeConn is a control connection to a home, of a leaf or of a watching member.
// Node.mu guards its fields, but for the first block.
type homeConn struct {
	name  string
	addr  netip.AddrPort
	conn  *control.Conn
	level byte             // the home's; see wire.LevelCurrent
	now   func() time.Time // by the home's clock

	vouches map[string]bool           // by key
	claimed map[string]*roster.Record // what the leaf held to be alive at its FrameFollow, and has had no entry since
	listed  bool                      // the whole list has arrived

	// listAgain is set if an entry was rejected for an invitation or issuer that the charter lacks.
	// It is closed once this node's identity has changed.
	listAgain <-chan struct{}

	// referrals has the homes of the live leaves that this home does not serve, by key. Only an observer gets them,
	// and the map is nil on a leaf.
	referrals map[string][]string

	// Only a leaf uses this block.
	source       connSource
	record       []byte          // this node's, as the home has it
	unlisted     map[string]bool // see noteUnlistedLocked
	temporary    bool            // see spreadFromSeed
	yields       bool            // the home has asked to be replaced; see leaf_balance.go
	redialWindow time.Duration   // see wire.FrameRedialWindow
}

// connSource is where a leaf's connections come from: on its own host, and as a home sees them.
type connSource struct{ local, seenAs netip.Addr }

// isLike reports whether two places may be the same. seenAs is zero where a home cannot tell it.
func (p connSource) isLike(other connSource) bool {
	return p.local == other.local && (p.seenAs == other.seenAs || !p.seenAs.IsValid() || !other.seenAs.IsValid())
}

// connect makes the node at addr a home of this leaf. The connection outlasts ctx.
func (h *homes) connect(ctx context.Context, via mlnet.DialFunc, addr netip.AddrPort, connected func()) (*homeConn, error) {
	n := h.node
	hc, welcome, err := n.presence.sayHello(ctx, via, addr, connected)
	if err != nil {
		return nil, err
	}
	h.noteKey(welcome.KeyID)
	if home := n.current(hc.name); home != nil && via != nil { // the dialer may have found another address
		hc.addr = n.dialer.Addr(home)
	}
	hc.source = connSource{dial.AddrOf(hc.conn.LocalAddr()).Addr(), welcome.SeenAs.Addr()}
	h.latestTrip.Store(int64(hc.conn.RoundTrip()))
	defer n.inbox.sendState(hc.conn) // last, and without the lock
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.selfLocked().Leaf || !n.spawn(func() { h.runConn(hc) }) {
		hc.conn.Close()
		return nil, errors.New("this node is no longer a leaf")
	}
	h.detectMoveLocked(hc)
	// The new connection replaces an earlier one to that home. In a full list it replaces the oldest.
	for _, old := range slices.Clone(h.conns) {
		if old.name == hc.name || len(h.conns) >= wire.MaxHomes {
			h.dropConnLocked(old)
		}
	}
	h.conns = append(h.conns, hc)
	n.presence.addConnLocked(hc)
	h.sendRecordToLocked(hc)
	if !h.updateHomeListLocked(keepLostHomes) {
		// The leaf has returned to a home that its list still names. The home needs the list on each connection.
		hc.conn.Send(wire.FrameHomeList, n.selfLocked().HomeList.Append(nil))
	}
	hc.conn.Send(wire.FrameFollow, n.presence.followLocked(hc).Append(nil))
	return hc, nil
}

// noteKey counts a gossip key that this leaf lacks as a foreign packet. Package rekey watches that counter.
func (h *homes) noteKey(id string) {
	n := h.node
	if !slices.Contains(n.Keys().IDs(), id) {
		n.count(&n.stats.Strangers.ForeignPackets)
		n.Keys().notifyWatchers()
	}
}

// detectMoveLocked finds out whether a new connection shows that the leaf or its router has another address.
// It then closes the connections from the old one. Node.mu is held.
//
// Homes may see a leaf at different addresses for good, so a new home says something only while no other answers.
func (h *homes) detectMoveLocked(hc *homeConn) {
	before, known := h.sources[hc.name]
	mayRemain := func(old connSource) bool { // the dialer may take either family to a home
		return old.isLike(hc.source) || old.local.Is4() != hc.source.local.Is4() && h.node.reachability.isOfHost(old.local)
	}
	var moved bool
	switch {
	case known:
		// This home has seen the leaf before, so the two places can be compared.
		moved = !mayRemain(before)
	case !h.isOnlineLocked() && len(h.sources) > 0:
		moved = !slices.ContainsFunc(slices.Collect(maps.Values(h.sources)), mayRemain)
	}
	if moved || len(h.sources) > homePool {
		clear(h.sources)
	}
	h.sources[hc.name] = hc.source
	if !moved {
		return
	}
	for _, old := range slices.Clone(h.conns) {
		if !old.source.isLike(hc.source) {
			h.dropConnLocked(old)
		}
	}
	h.node.log.Info("this leaf's address changed; reconnecting", "local", hc.source.local, "seen_as", hc.source.seenAs)
	h.node.dialer.AnnounceMove()
	h.node.reachability.noteMoveLocked()
}

// runConn serves a control connection until it ends.
func (h *homes) runConn(hc *homeConn) {
	n := h.node
	err := hc.conn.Run(control.Handler{
		Frame: func(kind byte, body []byte) error { return h.handleFrame(hc, kind, body) },
		Late: func() {
			h.delayRedial(hc)
			h.wake()
		},
	})
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Contains(h.conns, hc) {
		// This node has dropped the connection itself, as for a newer one.
		return
	}
	if len(h.conns) <= h.wanted() {
		h.delayRedialLocked(hc)
	}
	h.dropConnLocked(hc)
	if n.stopping() {
		return
	}
	if errors.Is(err, control.ErrSilent) { // else its splices end by themselves, or go on
		n.dialer.NoteSilent(hc.name)
		n.dialer.closeConns(func(route conns.Route) bool { return route.Home == hc.name })
	}
	if len(h.conns) == 0 {
		if !hc.listed {
			// Such a home does not make the leaf eager, or one that keeps hanging up would prevent every rest.
			// But the long pauses were chosen while a home answered.
			h.resetBackoffsLocked()
		}
		n.memberLog.Line("homes", slog.LevelWarn, "this leaf has lost its last home; retrying", "peer", hc.name, "err", err)
	} else {
		n.log.Debug("lost the connection to a home", "peer", hc.name, "err", err)
		h.updateHomeListLocked(keepLostHomes)
	}
}

// dropConnLocked closes and forgets a control connection. Node.mu is held.
func (h *homes) dropConnLocked(hc *homeConn) {
	h.conns = slices.DeleteFunc(h.conns, func(other *homeConn) bool { return other == hc })
	if hc.listed {
		// If no other home is left, the next one is told what this one held alive.
		h.lastVouches = hc.vouches
		h.beEagerLocked()
	}
	h.node.presence.dropConnLocked(hc)
	h.node.presence.noteChange()
	h.checkLocked() // the cause may have hit the others too
	h.wake()
}

// Whether a HomeList goes on naming a lost home. It does while the leaf may return there, which then is no news to anybody.
const (
	keepLostHomes = true
	dropLostHomes = false
)

// updateHomeListLocked signs and sends a new HomeList if the homes or the certificate have changed or the leaf has
// moved, and reports whether it has. Node.mu is held.
func (h *homes) updateHomeListLocked(withLost bool) bool {
	n := h.node
	own := *n.selfLocked()
	var names []string
	for _, hc := range h.conns {
		names = append(names, hc.name)
	}
	for _, name := range own.HomeList.Homes {
		if withLost && len(names) < h.wanted() && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	unchanged := own.HomeList.Moves == uint32(n.reachability.moveCountLocked()) && slices.Equal(names, own.HomeList.Homes) && bytes.Equal(h.signer, n.publisher.signedWithLocked())
	if unchanged || !own.Leaf || len(names) == 0 {
		return false
	}
	list := wire.HomeList{Number: uint64(time.Now().UnixMilli()), Moves: uint32(n.reachability.moveCountLocked()), Homes: names}
	list.Number = max(list.Number, own.HomeList.Number+1)
	var err error
	if list.Seal, err = n.publisher.newSeal(purposeHomeList, []byte(n.key), list.Signed()); err != nil {
		n.quiet.Warn("cannot sign the list of this leaf's homes", "err", err)
		return false
	}
	own.HomeList = list
	h.signer = n.publisher.signedWithLocked()
	n.storeLocked(&own)
	for _, hc := range h.conns {
		hc.conn.Send(wire.FrameHomeList, list.Append(nil))
	}
	return true
}

// sendRecord sends this leaf's record to the homes that lack it.
func (h *homes) sendRecord() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	for _, hc := range h.conns {
		h.sendRecordToLocked(hc)
	}
	h.updateHomeListLocked(keepLostHomes)
}

// sendRecordToLocked does nothing if the home has the record. Node.mu is held.
func (h *homes) sendRecordToLocked(hc *homeConn) {
	if raw := h.node.table.Get(h.node.key).Raw; !bytes.Equal(raw, hc.record) {
		hc.record = raw
		hc.conn.Check()
		if !hc.conn.Send(wire.FrameRecord, raw) {
			hc.conn.Close() // the next connection begins with the record
		}
	}
}

// sayGoodbye waits until a home has hung up, which it does when it has the goodbye.
func (h *homes) sayGoodbye(ctx context.Context, limit time.Duration) bool {
	n := h.node
	h.sendRecord()
	n.mu.RLock()
	told := len(h.conns)
	changed := n.presence.nextChange()
	n.mu.RUnlock()
	if told == 0 || n.settings.Observer && ctx.Err() != nil {
		return true
	}
	select {
	case <-changed:
	case <-time.After(limit):
	case <-ctx.Done():
		return false
	}
	return true
}

// gossip hands a leaf's own payload of Gossip to its homes, whose consumers relay it.
func (h *homes) gossip(msg []byte) {
	n := h.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	h.checkLocked()
	for _, hc := range h.conns {
		if home := n.table.Current(hc.name); home != nil {
			hc.conn.Send(wire.FrameMsg, wire.Addressed(home.Key, msg))
		}
	}
}

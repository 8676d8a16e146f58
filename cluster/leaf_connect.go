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

type dialState struct {
	member     *roster.Record // the member's most recently seen record
	next       time.Time      // earliest time of the next attempt
	failures   int
	begun      time.Time // start of the latest attempt; zero once that attempt connects or is refused
	handshakes int       // number of attempts that have a TCP connection and are in the handshake

	result attemptResult // result of the latest finished attempt that was not abandoned
	err    error         // the error that belongs to result
}

func (t *dialState) inProgress() bool { return t.handshakes > 0 || time.Since(t.begun) < attemptGap }

// dialStateOfLocked returns the dial state for a member. It resets the backoff if the member has restarted, moved or
// recovered. Node.mu is held.
func (h *homes) dialStateOfLocked(r *roster.Record) *dialState {
	t := cmp.Or(h.tried[r.Name], &dialState{member: r})
	if r.Key != t.member.Key || !slices.Equal(r.Addrs(), t.member.Addrs()) || r.Alive() && !t.member.Alive() {
		t.next = time.Time{}
		t.failures = 0
	}
	t.member = r
	return t
}

// unansweredAtLocked returns when the latest attempt to dial r started, or the zero time if r responded. Node.mu is
// held.
func (h *homes) unansweredAtLocked(r *roster.Record) time.Time {
	if t := h.tried[r.Name]; t != nil {
		return t.begun
	}
	return time.Time{}
}

// attemptResult is the outcome of an attempt. It determines when the member is dialed again:
//   - After an accepted or abandoned attempt, the delay is attemptGap.
//   - After any failure while another home is responsive, the leaf backs off up to maxSpareGap.
//   - Otherwise, a rejected or refused attempt backs off up to maxAttemptGap. An unanswered attempt does not back
//     off, because the leaf's own network may be at fault.
type attemptResult int

const (
	attemptAccepted   attemptResult = iota // the member has become a home
	attemptAbandoned                       // this leaf has enough homes, is waiting for a former home, or is stopping
	attemptRejected                        // TCP connected, but the handshake or the hello failed
	attemptRefused                         // nothing is listening on the port
	attemptUnanswered                      // no response, or no route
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

// homeAttempt is one attempt to connect to a member. Attempts to the same member may overlap; see attemptGap.
type homeAttempt struct {
	state     *dialState
	isFormer  bool // the member is in this leaf's HomeList
	isSpare   bool // another home was responsive when the attempt started
	connected bool // TCP connected, and the attempt is counted in dialState.handshakes
}

// tryHome makes one attempt to connect to r, and records the result in t. isSpare is true if another home is
// responsive.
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

// beginHandshake is called once TCP has connected, and reports whether the attempt should continue.
func (h *homes) beginHandshake(a *homeAttempt) bool {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.outage.noteConnected()
	a.state.begun = time.Time{}
	if !a.isFormer && h.outage.prefersFormer() {
		// The network is back. Abandon this attempt, so that the leaf's former homes get the first chance to reconnect.
		return false
	}
	if a.state.handshakes > 0 {
		// Allow only one handshake at a time. Each end keeps only its newest connection, so if two handshakes finished
		// in a different order at each end, both connections would be closed.
		return false
	}
	a.connected = true
	a.state.handshakes++
	return true
}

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
	// Use the longer backoff only if the leaf is still online. Otherwise, its own network may have caused the failure.
	isSpare := a.isSpare && online
	switch result {
	case attemptAccepted, attemptAbandoned:
		t.next = time.Now().Add(attemptGap) // avoids a tight loop if the home closes the connection immediately
	case attemptRejected, attemptRefused:
		t.begun = time.Time{}
		h.backOffLocked(t, isSpare)
	case attemptUnanswered:
		if isSpare {
			h.backOffLocked(t, isSpare)
		} else if !online && !a.isFormer && errors.Is(err, mlnet.ErrNoAnswer) {
			// Timeouts at former homes may only mean that they crashed. A timeout at another member suggests a network
			// outage.
			h.outage.noteSilence()
		}
	}
	if result == attemptRejected {
		name := t.member.Name
		n.rejoinLog.Line("home "+name, slog.LevelInfo, "cannot use a member as a home for this leaf; retrying", "peer", name, "err", err)
	}
}

// Node.mu is held.
func (h *homes) backOffLocked(t *dialState, isSpare bool) {
	backoff := await.Backoff{Min: attemptGap, Max: maxAttemptGap}
	if isSpare {
		backoff.Max = maxSpareGap
	}
	delay := backoff.After(t.failures)
	if left := time.Until(h.eagerUntil) - attemptGap; left > 0 && h.phaseLocked() == phaseEager && h.node.settings.SavePower {
		// Retry before the leaf starts saving power, or the attempt would be postponed by a whole sleep interval.
		delay = min(delay, left)
	}
	t.next = time.Now().Add(delay)
	t.failures++
}

// resetBackoffsLocked resets the backoff for all members, so that each can be retried within attemptGap. Node.mu is
// held.
func (h *homes) resetBackoffsLocked() {
	for _, t := range h.tried {
		t.next = time.Now().Add(min(time.Until(t.next), attemptGap))
		t.failures = 0
	}
}

// clearDialStatesLocked discards all attempt history, so that every member can be dialed immediately. Node.mu is
// held.
func (h *homes) clearDialStatesLocked() { clear(h.tried) }

// latestFailureLocked returns the error from the latest attempt to some member, or nil. It prefers an attempt that
// connected, whose error is more informative. Node.mu is held.
func (h *homes) latestFailureLocked() (err error) {
	for _, name := range slices.Sorted(maps.Keys(h.tried)) {
		if t := h.tried[name]; t.err != nil && (err == nil || t.result == attemptRejected) {
			err = fmt.Errorf("%s: %w", name, t.err)
		}
	}
	return err
}

// homeConn is a control connection to a home, from a leaf or from a member that watches the home. Node.mu guards all
// fields except those in the first block.
type homeConn struct {
	name string
	addr netip.AddrPort
	conn *control.Conn
	now  func() time.Time // returns the current time on the home's clock

	reportsAlive map[string]bool // keys of the instances that the home reports as alive
	// claimed holds the instances that this node told the home are alive (in FrameFollow). Each is removed when the
	// home reports on it.
	claimed map[string]*roster.Record
	listed  bool // the home's full member list has arrived

	// listAgain is set if this node rejected a record from the home because its charter lacks the record's invitation
	// or issuer. The channel is closed when this node's identity changes, and the member list must then be requested
	// again.
	listAgain <-chan struct{}

	// referrals maps the key of each live leaf that this home does not serve to that leaf's homes. Only observers
	// receive referrals, and the map is nil on a leaf.
	referrals map[string][]string

	// Only a leaf uses this block.
	source       connSource
	record       []byte          // this node's record, as last sent to the home
	unlisted     map[string]bool // keys of formerly live nodes that the home's list omitted
	temporary    bool            // the home is a seed, and should be replaced to spread the load
	yields       bool            // the home has asked to be replaced; see leaf_balance.go
	redialWindow time.Duration   // period over which the home's leaves spread their redials if they lose it
}

// connSource is the source address of a leaf's connection, both locally and as a home sees it.
type connSource struct{ local, seenAs netip.Addr }

// isLike reports whether two sources may be the same. seenAs is zero if the home could not determine it.
func (p connSource) isLike(other connSource) bool {
	return p.local == other.local && (p.seenAs == other.seenAs || !p.seenAs.IsValid() || !other.seenAs.IsValid())
}

// connect makes the node at addr a home of this leaf. The connection outlives ctx.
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
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.selfLocked().Leaf || !n.spawn(func() { h.runConn(hc) }) {
		hc.conn.Close()
		return nil, errors.New("this node is no longer a leaf")
	}
	h.detectMoveLocked(hc)
	// The new connection replaces any earlier one to the same home, or the oldest one if the list is full.
	for _, old := range slices.Clone(h.conns) {
		if old.name == hc.name || len(h.conns) >= wire.MaxHomes {
			h.dropConnLocked(old)
		}
	}
	h.conns = append(h.conns, hc)
	n.presence.addConnLocked(hc)
	h.sendRecordToLocked(hc)
	if !h.updateHomeListLocked(keepLostHomes) {
		// The HomeList is unchanged, but send it anyway, because the home needs it on every connection.
		hc.conn.Send(wire.FrameHomeList, n.selfLocked().HomeList.Append(nil))
	}
	hc.conn.Send(wire.FrameFollow, n.presence.followLocked(hc).Append(nil))
	return hc, nil
}

// noteKey counts a foreign packet if the home uses a gossip key that this leaf lacks. Package rekey watches that
// counter to detect a missed rotation.
func (h *homes) noteKey(id string) {
	n := h.node
	if !slices.Contains(n.Keys().IDs(), id) {
		n.count(&n.stats.Strangers.ForeignPackets)
		n.Keys().notifyWatchers()
	}
}

// detectMoveLocked checks whether a new connection shows that the address of the leaf or its router has changed. If
// so, it closes the connections from the old address. Node.mu is held.
//
// Different homes may see a leaf at different addresses even if it has not moved. The address that a new home reports
// is therefore compared only while no other home is responsive.
func (h *homes) detectMoveLocked(hc *homeConn) {
	before, known := h.sources[hc.name]
	// A change of IP family alone is not a move, because the dialer may use either family for a home.
	mayRemain := func(old connSource) bool {
		return old.isLike(hc.source) || old.local.Is4() != hc.source.local.Is4() && h.node.reachability.isOfHost(old.local)
	}
	var moved bool
	switch {
	case known:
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
		// This node dropped the connection itself, for example in favor of a newer one.
		return
	}
	if len(h.conns) <= h.wanted() {
		h.delayRedialLocked(hc)
	}
	h.dropConnLocked(hc)
	if n.stopping() {
		return
	}
	// Only a timeout requires closing the relayed connections. After other errors, they either still work or fail on
	// their own.
	if errors.Is(err, control.ErrSilent) {
		n.dialer.NoteSilent(hc.name)
		n.dialer.closeConns(func(route conns.Route) bool { return route.Home == hc.name })
	}
	if len(h.conns) == 0 {
		if !hc.listed {
			// The home never sent its member list, so dropConnLocked did not start fast retries; a home that keeps
			// disconnecting would otherwise prevent all power saving. Reset the backoffs anyway, because they assumed
			// that the leaf had a responsive home.
			h.resetBackoffsLocked()
		}
		n.memberLog.Line("homes", slog.LevelWarn, "this leaf has lost its last home; retrying", "peer", hc.name, "err", err)
	} else {
		n.log.Debug("lost the connection to a home", "peer", hc.name, "err", err)
		h.updateHomeListLocked(keepLostHomes)
	}
}

// Node.mu is held.
func (h *homes) dropConnLocked(hc *homeConn) {
	h.conns = slices.DeleteFunc(h.conns, func(other *homeConn) bool { return other == hc })
	if hc.listed {
		// Remember which instances were alive, to tell the next home if no other home remains.
		h.lastAlive = hc.reportsAlive
		h.beEagerLocked()
	}
	h.node.presence.dropConnLocked(hc)
	h.node.presence.noteChange()
	h.checkLocked() // check the other homes, which may have the same problem
	h.wake()
}

// These constants select whether a lost home stays in the HomeList. The leaf keeps the home listed while it may still
// reconnect, so that a reconnection needs no cluster-wide update.
const (
	keepLostHomes = true
	dropLostHomes = false
)

// updateHomeListLocked signs and sends a new HomeList if the leaf's homes, certificate or address have changed, and
// reports whether it did. Node.mu is held.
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

func (h *homes) sendRecord() {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	for _, hc := range h.conns {
		h.sendRecordToLocked(hc)
	}
	h.updateHomeListLocked(keepLostHomes)
}

// Node.mu is held.
func (h *homes) sendRecordToLocked(hc *homeConn) {
	if raw := h.node.table.Get(h.node.key).Raw; !bytes.Equal(raw, hc.record) {
		hc.record = raw
		hc.conn.Check()
		if !hc.conn.Send(wire.FrameRecord, raw) {
			hc.conn.Close() // the next connection will send the record
		}
	}
}

// sayGoodbye sends the leaf's final record, and waits up to limit for a home to acknowledge it by closing the
// connection. It returns false if ctx interrupts the wait.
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

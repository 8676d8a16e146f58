package leaf

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// connect makes the node at addr a home of this leaf. member is nil for a seed. The connection outlives ctx.
func (l *Leaf) connect(ctx context.Context, member *roster.Record, addr netip.AddrPort, connected func()) (*uplink, error) {
	home, err := l.Dialer.DialHome(ctx, member, addr, connected)
	if err != nil {
		return nil, err
	}
	hc := &uplink{Home: home}

	l.Roster.Lock()
	defer l.Roster.Unlock()
	if !l.Roster.IsLeaf() || !l.Go(func() { l.runConn(hc) }) {
		hc.Close()
		return nil, errors.New("this node is no longer a leaf")
	}
	l.detectMoveLocked(hc)
	// The new connection replaces any earlier one to the same home, or the oldest one if the list is full.
	for _, old := range slices.Clone(l.uplinks) {
		if old.Name == hc.Name || len(l.uplinks) >= wire.MaxHomes {
			l.dropConnLocked(old)
		}
	}
	l.uplinks = append(l.uplinks, hc)
	l.Conns.AddLocked(home)
	l.sendRecordToLocked(hc)
	if !l.updateHomeListLocked(keepLostHomes) {
		// The HomeList is unchanged, but send it anyway, because the home needs it on every connection.
		hc.Send(wire.FrameHomeList, l.Roster.SelfLocked().HomeList.Append(nil))
	}
	hc.Send(wire.FrameFollow, l.Presence.FollowLocked(home, l.Demand.SelectionLocked()).Append(nil))
	return hc, nil
}

// detectMoveLocked checks whether a new connection shows that the address of the leaf or its router has changed. If so,
// it closes the connections from the old address.
//
// Different homes may see a leaf at different addresses even if it has not moved. The address that a new home reports
// is therefore compared only while no other home is responsive.
func (l *Leaf) detectMoveLocked(hc *uplink) {
	before, known := l.sources[hc.Name]
	// A change of IP family alone is not a move, because the dialer may use either family for a home.
	mayRemain := func(old homeconn.Source) bool {
		return old.IsLike(hc.Source) || old.Local.Is4() != hc.Source.Local.Is4() && seeds.IsOfHost(l.Network, old.Local)
	}
	var moved bool
	switch {
	case known:
		moved = !mayRemain(before)
	case !l.Conns.IsOnlineLocked() && len(l.sources) > 0:
		moved = !slices.ContainsFunc(slices.Collect(maps.Values(l.sources)), mayRemain)
	}
	if moved || len(l.sources) > homeconn.Pool {
		clear(l.sources)
	}
	l.sources[hc.Name] = hc.Source
	if !moved {
		return
	}
	for _, old := range slices.Clone(l.uplinks) {
		if !old.Source.IsLike(hc.Source) {
			l.dropConnLocked(old)
		}
	}
	l.Log.Info("this leaf's address changed; reconnecting", "local", hc.Source.Local, "seen_as", hc.Source.SeenAs)
	l.Dialer.AnnounceMove()
	l.Dialer.NoteMove()
	l.moved.Notify()
}

func (l *Leaf) runConn(hc *uplink) {
	err := hc.Run(control.Handler{
		Frame: func(kind byte, body []byte) error { return l.handleFrame(hc, kind, body) },
		Late: func() {
			l.delayRedial(hc)
			l.wake()
		},
	})
	l.Roster.Lock()
	defer l.Roster.Unlock()
	if !slices.Contains(l.uplinks, hc) {
		// This node dropped the connection itself, for example in favor of a newer one.
		return
	}
	if len(l.uplinks) <= l.wanted() {
		l.delayRedialLocked(hc)
	}
	l.dropConnLocked(hc)
	if l.Stopping() {
		return
	}
	// Only a timeout requires closing the relayed connections. After other errors, they either still work or fail on
	// their own.
	if errors.Is(err, control.ErrSilent) {
		l.Dialer.CloseRelayedBy(hc.Name)
	}
	if len(l.uplinks) == 0 {
		if !hc.Listed {
			// The home never sent its member list, so dropConnLocked did not start fast retries; a home that keeps
			// disconnecting would otherwise prevent all power saving. Reset the backoffs anyway, because they assumed
			// that the leaf had a responsive home.
			l.resetBackoffsLocked()
		}
		l.MemberLog.Line("homes", slog.LevelWarn, "this leaf has lost its last home; retrying", "peer", hc.Name, "err", err)
	} else {
		l.Log.Debug("lost the connection to a home", "peer", hc.Name, "err", err)
		l.updateHomeListLocked(keepLostHomes)
	}
}

func (l *Leaf) dropConnLocked(hc *uplink) {
	l.uplinks = slices.DeleteFunc(l.uplinks, func(other *uplink) bool { return other == hc })
	l.Conns.DropLocked(hc.Home)
	if hc.Listed {
		l.beEagerLocked()
	}
	l.Conns.CheckLocked() // check the other homes, which may have the same problem
	l.wake()
}

// These constants select whether a lost home stays in the HomeList. The leaf keeps the home listed while it may still
// reconnect, so that a reconnection needs no cluster-wide update.
const (
	keepLostHomes = true
	dropLostHomes = false
)

// updateHomeListLocked signs and sends a new HomeList if the leaf's homes, certificate or address have changed, and
// reports whether it did.
func (l *Leaf) updateHomeListLocked(withLost bool) bool {
	own := *l.Roster.SelfLocked()
	var names []string
	for _, hc := range l.uplinks {
		names = append(names, hc.Name)
	}
	for _, name := range own.HomeList.Homes {
		if withLost && len(names) < l.wanted() && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	unchanged := own.HomeList.Moves == uint32(l.Dialer.Moves()) && slices.Equal(names, own.HomeList.Homes) && bytes.Equal(l.signedWith, l.Signer.SignedWithLocked())
	if unchanged || !own.Leaf || len(names) == 0 {
		return false
	}
	list := wire.HomeList{Number: uint64(time.Now().UnixMilli()), Moves: uint32(l.Dialer.Moves()), Homes: names}
	list.Number = max(list.Number, own.HomeList.Number+1)
	var err error
	if list.Seal, err = l.Signer.SealHomeList(list); err != nil {
		l.Quiet.Warn("cannot sign the list of this leaf's homes", "err", err)
		return false
	}
	own.HomeList = list
	l.signedWith = l.Signer.SignedWithLocked()
	l.Roster.StoreLocked(&own)
	for _, hc := range l.uplinks {
		hc.Send(wire.FrameHomeList, list.Append(nil))
	}
	return true
}

// SendRecord sends the homes any change to this leaf's record.
func (l *Leaf) SendRecord() {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	for _, hc := range l.uplinks {
		l.sendRecordToLocked(hc)
	}
	l.updateHomeListLocked(keepLostHomes)
}

func (l *Leaf) sendRecordToLocked(hc *uplink) {
	if raw := l.Roster.SelfLocked().Raw; !bytes.Equal(raw, hc.record) {
		hc.record = raw
		hc.Check()
		hc.SendOrClose(wire.FrameRecord, raw)
	}
}

// SayGoodbye sends the leaf's final record, and waits up to limit for a home to acknowledge it by closing the
// connection. It returns false if ctx interrupts the wait.
func (l *Leaf) SayGoodbye(ctx context.Context, limit time.Duration) bool {
	l.SendRecord()
	l.Roster.RLock()
	told := len(l.uplinks)
	changed := l.Conns.Changed.Next()
	l.Roster.RUnlock()
	if told == 0 || l.Observer && ctx.Err() != nil {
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

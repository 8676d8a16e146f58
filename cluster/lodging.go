package cluster

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/tether"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// lodging is a leaf's tether to one home. Node.mu guards its fields.
type lodging struct {
	*source
	place     place
	record    []byte // this node's, as the home has it
	makeshift bool   // see spreadFromSeed
}

// place is where a leaf's connections come from: on its own host, and as a home sees them.
type place struct{ local, seenAs netip.Addr }

// lodge makes the node at addr a home of this leaf. The tether outlasts ctx.
func (n *Node) lodge(ctx context.Context, addr netip.AddrPort, connected func()) (*lodging, error) {
	s, welcome, err := n.sayHello(ctx, addr, connected)
	if err != nil {
		return nil, err
	}
	n.noteKeyOfHome(welcome.KeyID)
	l := &lodging{source: s, place: place{addrPortOf(s.conn.LocalAddr()).Addr(), welcome.SeenAs.Addr()}}
	n.homeTrip.Store(int64(s.conn.RoundTrip()))
	state := n.inbox.state()
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.publisher.saysLeaf() || !n.spawn(func() { n.runLodging(l) }) {
		s.conn.Close()
		return nil, errors.New("this node has ceased to be a leaf")
	}
	n.notePlace(l)
	for _, old := range slices.Clone(n.homes.lodgings) {
		if old.name == l.name || len(n.homes.lodgings) >= wire.MaxHomes {
			n.dropLodging(old)
		}
	}
	n.homes.lodgings, n.sources = append(n.homes.lodgings, l), append(n.sources, s)
	n.sendOwnRecord(l)
	if !n.updateStay(stayWithLost) {
		s.conn.Send(wire.NoteStay, n.table.Get(n.key).Stay.Append(nil))
	}
	s.conn.Send(wire.NoteFollow, n.follow(s).Append(nil))
	s.conn.Send(wire.NoteState, state)
	return l, nil
}

// noteKeyOfHome counts a gossip key that this leaf lacks as a foreign packet. Package rekey watches that counter.
func (n *Node) noteKeyOfHome(id string) {
	if !slices.Contains(n.Keys().IDs(), id) {
		n.count(&n.stats.Strangers.ForeignPackets)
	}
}

// notePlace finds out whether a new lodging shows that the leaf or its router has another address. It then closes the
// connections from the old one. n.mu is held.
//
// Homes may see a leaf at different addresses for good, so a new home says something only while no other answers.
func (n *Node) notePlace(l *lodging) {
	h := &n.homes
	before, known := h.places[l.name]
	moved := known && before != l.place ||
		!known && !h.isOnline() && len(h.places) > 0 && !slices.Contains(slices.Collect(maps.Values(h.places)), l.place)
	if moved || len(h.places) > homePool {
		clear(h.places)
	}
	h.places[l.name] = l.place
	if !moved {
		return
	}
	for _, old := range slices.Clone(h.lodgings) {
		if old.place != l.place {
			n.dropLodging(old)
		}
	}
	n.log.Info("this leaf has another address; its connections are made anew", "local", l.place.local, "seen_as", l.place.seenAs)
	n.noteMove()
}

// runLodging serves a tether until it ends.
func (n *Node) runLodging(l *lodging) {
	err := l.conn.Run(tether.Handler{
		Note: func(kind byte, body []byte) error { return n.handleNoteFromHome(l.source, kind, body) },
		Late: func() { trySend(n.homes.wake, struct{}{}) },
	})
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Contains(n.homes.lodgings, l) {
		return
	}
	n.dropLodging(l)
	if n.stopping() {
		return
	}
	if errors.Is(err, tether.ErrSilent) { // else its splices end by themselves, or go on
		n.closeConns(func(way conns.Way) bool { return way.Home == l.name })
	}
	if len(n.homes.lodgings) == 0 {
		for _, t := range n.homes.tried {
			t.next, t.failures = time.Now().Add(min(time.Until(t.next), attemptGap)), 0
		}
		n.memberLog.Line("homes", slog.LevelWarn, "this leaf has lost its last home; retrying", "peer", l.name, "err", err)
	} else {
		n.log.Debug("a home is lost", "peer", l.name, "err", err)
		n.updateStay(stayWithLost)
	}
}

// dropLodging closes and forgets a tether. n.mu is held.
func (n *Node) dropLodging(l *lodging) {
	n.homes.lodgings = slices.DeleteFunc(n.homes.lodgings, func(other *lodging) bool { return other == l })
	if l.listed {
		n.homes.lastWord = l.vouches
	}
	n.dropSource(l.source)
	n.homes.changed.Ring()
	trySend(n.homes.wake, struct{}{})
}

// Whether a Stay goes on naming a lost home. It does while the leaf may return there, which then is no news to anybody.
const (
	stayWithLost    = true
	stayWithoutLost = false
)

// updateStay signs and sends a new Stay if the homes or the certificate have changed or the leaf has moved, and reports
// whether it has. n.mu is held.
func (n *Node) updateStay(withLost bool) bool {
	own := *n.table.Get(n.key)
	var names []string
	for _, l := range n.homes.lodgings {
		names = append(names, l.name)
	}
	for _, name := range own.Stay.Homes {
		if withLost && len(names) < n.homesWanted() && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	unchanged := own.Stay.Moves == uint32(n.reach.moves) && slices.Equal(names, own.Stay.Homes) && bytes.Equal(n.homes.signer, n.publisher.signedWith())
	if unchanged || !own.Leaf || len(names) == 0 {
		return false
	}
	stay := wire.Stay{Number: uint64(time.Now().UnixMilli()), Moves: uint32(n.reach.moves), Homes: names}
	stay.Number = max(stay.Number, own.Stay.Number+1)
	var err error
	if stay.Seal, err = n.publisher.newSeal(purposeStay, []byte(n.key), stay.Signed()); err != nil {
		n.quiet.Warn("cannot sign the list of this leaf's homes", "err", err)
		return false
	}
	own.Stay, n.homes.signer = stay, n.publisher.signedWith()
	n.store(&own)
	for _, l := range n.homes.lodgings {
		l.conn.Send(wire.NoteStay, stay.Append(nil))
	}
	return true
}

// tellHomes sends this leaf's record to the homes that lack it.
func (n *Node) tellHomes() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.homes.lodgings {
		n.sendOwnRecord(l)
	}
	n.updateStay(stayWithLost)
}

// sendOwnRecord does nothing if the home has the record. n.mu is held.
func (n *Node) sendOwnRecord(l *lodging) {
	if raw := n.table.Get(n.key).Raw; !bytes.Equal(raw, l.record) {
		l.record = raw
		if !l.conn.Send(wire.NoteRecord, raw) {
			l.conn.Close() // the next tether begins with the record
		}
	}
}

// sayGoodbyeToHomes waits until a home has hung up, which it does when it has the goodbye.
func (n *Node) sayGoodbyeToHomes(ctx context.Context) bool {
	n.tellHomes()
	n.mu.RLock()
	told, changed, limit := len(n.homes.lodgings), n.homes.changed.Next(), spreadIntervals*n.timing.gossipInterval()
	for _, l := range n.homes.lodgings {
		limit = max(limit, 2*l.conn.RoundTrip())
	}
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

// gossipToHomes hands a leaf's own payload of Gossip to its homes, whose consumers relay it.
func (n *Node) gossipToHomes(frame []byte) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, l := range n.homes.lodgings {
		if home := n.table.Current(l.name); home != nil {
			l.conn.Send(wire.NoteFrame, wire.Addressed(home.Key, frame))
		}
	}
}

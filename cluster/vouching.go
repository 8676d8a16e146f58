package cluster

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/tether"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// An instance that memberlist does not watch for this node is alive while some home vouches for it. A member takes
// that word only about leaves, and only from a home that the leaf's newest Stay names. A leaf takes it about all
// instances, from either of its homes, so one of them can neither hide a member nor call it failed.

// source is a tether to a home, of a leaf or of a watching member. Node.mu guards its fields, but for the first block.
type source struct {
	name string
	addr netip.AddrPort
	conn *tether.Conn
	now  func() time.Time // by the home's clock

	vouches map[string]bool           // by key
	claimed map[string]*roster.Record // what the leaf held to be alive at its NoteFollow, and has had no entry since
	listed  bool                      // the whole list has arrived
}

// vouchGrace is how long an instance stays alive without a home's word. A leaf finds another home in that time.
func (n *Node) vouchGrace() time.Duration { return 3 * n.timing.beat() / 2 }

// follow returns the NoteFollow of a leaf. n.mu is held.
func (n *Node) follow(s *source) *wire.Follow {
	follow := &wire.Follow{Sums: n.sums(n.key)}
	s.claimed = make(map[string]*roster.Record)
	for r := range n.table.All() {
		switch {
		case !isFed(r, n.key) || r.Status == roster.Left:
		case r.Alive() || n.homes.lastWord[r.Key] && r.CertificateErr == nil:
			s.claimed[r.Key] = r
		default:
			follow.Failed = append(follow.Failed, r.Instance)
		}
	}
	return follow
}

// handleNoteFromHome takes a note on a tether that this node has dialed.
func (n *Node) handleNoteFromHome(s *source, kind byte, body []byte) error {
	switch kind {
	case wire.NoteFrame:
		n.handleFrameFromHome(body)
	case wire.NoteEntry:
		entry, err := wire.ParseEntry(body)
		if err != nil {
			return err
		}
		n.takeEntry(s, entry)
	case wire.NoteListed:
		n.takeListed(s, wire.ParseListed(body))
	case wire.NoteKey:
		n.noteKeyOfHome(string(body))
	case wire.NoteState:
		n.inbox.mergeState(body[:min(len(body), MaxGossipState)])
	}
	return nil
}

// listAgainRate limits the new tethers for a missing record, which this node may also have rejected.
var listAgainRate = pace.Rate{Every: 10 * time.Minute, Burst: 1}

// takeEntry verifies and applies a home's word about one instance.
func (n *Node) takeEntry(s *source, entry wire.Entry) {
	r, stay, err := n.verifyEntry(entry)
	if err != nil {
		n.quiet.Warn("rejected what a home says about a node", "home", s.name, "err", err)
		entry.Alive = false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Contains(n.sources, s) || entry.Key == n.key {
		return
	}
	delete(s.claimed, entry.Key)
	delete(s.vouches, entry.Key)
	r = cmp.Or(r, n.table.Get(entry.Key))
	if r == nil && entry.Alive && n.limiter.Allow("list again "+s.name, listAgainRate) {
		s.conn.Close() // this node has forgotten the record sooner than the home; the next tether compares the lists
	}
	if r == nil || !n.isVouchedFor(r) {
		return
	}
	n.conflicts.noteOwnName(r)
	if n.publisher.saysLeaf() {
		n.takeEntryAsLeaf(s, r, entry)
	} else {
		n.takeEntryAsMember(s, r, entry.Alive, stay)
	}
	if !n.table.Get(r.Key).Alive() { // also if it was rejected, so that a home cannot fill the map
		delete(s.vouches, r.Key)
	}
}

// verifyEntry returns the record and the Stay of an entry, where it has them.
func (n *Node) verifyEntry(entry wire.Entry) (r *roster.Record, stay wire.Stay, err error) {
	if len(entry.Record) == 0 {
		return nil, stay, nil
	}
	if len(entry.Certificate) > 0 {
		_ = n.identity.Remember(entry.Certificate) // the record's seal then fails, with the same reason
	}
	r, err = n.verifier.parseRecord(entry.Record, netip.AddrPort{})
	if err == nil && r.Key != entry.Key {
		err = errors.New("the record is that of another instance")
	}
	if err == nil && len(entry.Stay) > 0 {
		stay, err = n.verifier.parseStay(r, entry.Stay)
	}
	if err != nil {
		return nil, wire.Stay{}, err
	}
	return r, stay, nil
}

// takeEntryAsMember applies a home's word about its guest r. n.mu is held.
func (n *Node) takeEntryAsMember(s *source, r *roster.Record, alive bool, stay wire.Stay) {
	if known := n.table.Get(r.Key); known != nil && known.Stay.Number > stay.Number {
		stay = known.Stay
	}
	switch {
	case r.Leaving:
		n.vouch(r)
	case alive && slices.Contains(stay.Homes, s.name):
		s.vouches[r.Key] = true
		n.vouch(r.WithStay(stay))
		n.applyStay(r.Key, stay)
	default:
		n.failUnlessVouched(r.Key)
	}
}

// takeEntryAsLeaf applies a home's word about r. The home has waited for the grace time already. n.mu is held.
func (n *Node) takeEntryAsLeaf(s *source, r *roster.Record, entry wire.Entry) {
	stay := wire.Stay{Homes: entry.Homes}
	switch known := n.table.Get(r.Key); {
	case entry.Alive || r.Leaving:
		s.vouches[r.Key] = true
		n.vouch(r.WithStay(stay))
	case n.hasVoucher(r.Key):
		return
	case known == nil && !n.isStale(r) && n.table.MayList(r.Name):
		n.store(r.With(roster.Failed))
	case known != nil && known.Status != roster.Left && r.Stamp > known.Stamp && !r.Contradicts(known):
		n.store(r.With(roster.Failed).Inherit(known))
	default:
		n.failUnheard(r.Key)
	}
	if now := n.table.Get(r.Key); now != nil && now.Leaf && !slices.Equal(now.Stay.Homes, stay.Homes) {
		n.store(now.WithStay(stay))
	}
}

// takeListed follows the last entry of the whole list. The home agrees with the leaf's claims in the equal buckets.
func (n *Node) takeListed(s *source, equal uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.listed || !slices.Contains(n.sources, s) {
		return
	}
	for key, r := range s.claimed {
		if now := n.table.Get(key); now != nil && equal&(1<<bucketOf(r)) != 0 {
			s.vouches[key] = true
			n.vouch(now)
		}
	}
	s.claimed, s.listed, n.homes.lastWord = nil, true, nil
	if n.publisher.saysLeaf() && !n.homes.lodged {
		n.noteLodged()
	}
	n.homes.changed.Ring()
	trySend(n.homes.wake, struct{}{})
}

// vouch applies the record of an instance that a home has vouched for, or whose goodbye it has passed on. n.mu is held.
func (n *Node) vouch(r *roster.Record) {
	known := n.table.Get(r.Key)
	switch {
	case n.table.HasLeft(r.Key), r.CertificateErr != nil:
	case known == nil && n.isStale(r):
		n.count(&n.stats.Rejected.Stale)
	case known == nil && !n.table.MayList(r.Name):
		n.count(&n.stats.Rejected.Members)
	case known != nil && !n.isVouchedFor(known) && r.Stamp <= known.Stamp: // it has become a member since
	case r.Leaving:
		n.apply(r)
	default:
		delete(n.unvouched, r.Key)
		n.apply(r.With(roster.Alive))
	}
}

// applyStay stores a leaf's verified Stay if it is the newest, and draws the consequences. n.mu is held.
func (n *Node) applyStay(key string, stay wire.Stay) {
	known := n.table.Get(key)
	if known == nil || !known.Leaf || stay.Number <= known.Stay.Number {
		return
	}
	n.store(known.WithStay(stay))
	for _, s := range n.sources {
		if !slices.Contains(stay.Homes, s.name) {
			delete(s.vouches, key)
		}
	}
	if stay.Moves != known.Stay.Moves && known.Stay.Number != 0 && !known.Observer {
		n.closeConns(func(way conns.Way) bool { return way.Peer == known.Name })
	}
}

// hasVoucher reports whether some home vouches for an instance now. n.mu is held.
func (n *Node) hasVoucher(key string) bool {
	if guest := n.guests.byKey[key]; guest != nil && guest.vouched {
		return true
	}
	return slices.ContainsFunc(n.sources, func(s *source) bool { return s.vouches[key] })
}

// failUnlessVouched lists a live instance as failed after the grace time, unless a home vouches for it by then.
// n.mu is held.
func (n *Node) failUnlessVouched(key string) {
	if _, waits := n.unvouched[key]; waits || !n.table.Get(key).Alive() || n.hasVoucher(key) {
		return
	}
	n.unvouched[key] = 0
	if !n.failing {
		n.failing = n.spawn(n.failUnvouched)
	}
}

// failUnvouched runs while instances are in their grace time.
func (n *Node) failUnvouched() {
	const steps = 12 // a stall of this process uses up only one
	for await.Sleep(n.ctx, n.vouchGrace()/steps) {
		n.mu.Lock()
		for key := range n.unvouched {
			n.unvouched[key]++
			if n.hasVoucher(key) {
				delete(n.unvouched, key)
			} else if n.unvouched[key] > steps {
				delete(n.unvouched, key)
				n.failUnheard(key)
			}
		}
		n.failing = len(n.unvouched) > 0
		done := !n.failing
		n.mu.Unlock()
		if done {
			return
		}
	}
}

// failUnheard lists an instance as failed, if it is alive by the word of homes. n.mu is held.
func (n *Node) failUnheard(key string) {
	if r := n.table.Get(key); r.Alive() && n.isVouchedFor(r) {
		n.store(r.With(roster.Failed))
	}
}

// dropSource closes a tether, and ends its word. n.mu is held.
func (n *Node) dropSource(s *source) {
	s.conn.Close()
	n.sources = slices.DeleteFunc(n.sources, func(other *source) bool { return other == s })
	for key := range s.vouches {
		n.failUnlessVouched(key)
	}
}

// dropSources closes all tethers that this node has dialed. n.mu is held.
func (n *Node) dropSources() {
	n.homes.lodgings = nil
	for _, s := range slices.Clone(n.sources) {
		n.dropSource(s)
	}
	n.homes.changed.Ring()
}

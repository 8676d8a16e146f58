package presence

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// handleEntry applies a home's report about one instance.
func (t *Tracker) handleEntry(hc *homeconn.Home, entry wire.Entry) {
	trustChanged := t.Roster.TrustChanged()
	r, list, err := t.verifyEntry(entry)
	isNeededLater := err != nil && entry.Alive || errors.Is(err, charter.ErrUnknownGrant) || errors.Is(err, charter.ErrUnknownIssuer)
	if err != nil {
		t.Quiet.Warn("rejected a home's report about a node", "home", hc.Name, "err", err)
		entry.Alive = false
	}
	t.Roster.Lock()
	defer t.Roster.Unlock()
	f := t.feeds[hc]
	if f == nil || entry.Key == t.Key {
		// The connection was dropped while the entry was verified, or the entry is about this node.
		return
	}
	if isNeededLater {
		f.listAgain = cmp.Or(f.listAgain, trustChanged)
	}
	delete(f.claimed, entry.Key)
	delete(f.unlisted, entry.Key)
	delete(hc.Alive, entry.Key)
	f.noteReferral(entry)
	known := t.Table.Get(entry.Key)
	r = cmp.Or(r, known)
	if r == nil && entry.Alive && !hc.Behind.Load() && t.Limiter.Allow("list again "+hc.Name, listAgainRate) {
		hc.Close() // this node expired the record before the home did, so reconnect to resynchronize
	}
	switch {
	case r == nil:
		return
	case entry.Down != 0 && t.Observer && !t.Roster.IsLeaf() && known == nil:
		// The node went down before this observer learned of it, so it appears neither in gossip nor in a home's list
		// of leaves.
		if !r.Leaving {
			r = r.With(roster.Failed)
		}
		if !t.Roster.IsStaleLocked(r) && t.Table.HasCapacityFor(r) {
			t.Roster.StoreLocked(r.WithHomeList(wire.HomeList{Homes: entry.Homes}))
		}
	case !t.Roster.ReliesOnHomesLocked(r):
		return // the instance is a member, whose liveness memberlist determines
	case t.Roster.IsLeaf():
		t.Roster.NoteRivalLocked(r)
		t.applyEntryAsLeafLocked(hc, r, entry)
	default:
		t.Roster.NoteRivalLocked(r)
		t.applyEntryAsMemberLocked(hc, r, entry.Alive, list)
	}
	if t.Roster.FollowsHomesLocked() {
		t.applyAgeLocked(hc, entry, known)
	}
	// Keep reports only about live records. Reports about rejected ones would otherwise accumulate.
	if now := t.Table.Get(r.Key); !now.Alive() {
		if hc.Alive[r.Key] && now != nil && now.CertificateErr != nil {
			f.listAgain = cmp.Or(f.listAgain, trustChanged)
		}
		delete(hc.Alive, r.Key)
	}
	t.Reported.Publish(r)
}

// verifyEntry verifies and returns an entry's record and HomeList, either of which may be absent.
func (t *Tracker) verifyEntry(entry wire.Entry) (r *roster.Record, list wire.HomeList, err error) {
	if len(entry.Record) == 0 {
		return nil, list, nil
	}
	r, err = t.verifier.ParseSigned(entry.Record, entry.Certificate)
	if err == nil && r.Key != entry.Key {
		err = errors.New("the record belongs to another instance")
	}
	if err == nil && len(entry.HomeList) > 0 {
		list, err = t.verifier.ParseHomeList(r, entry.HomeList)
	}
	if err != nil {
		return nil, wire.HomeList{}, err
	}
	return r, list, nil
}

// applyEntryAsMemberLocked applies a home's report about its leaf r.
func (t *Tracker) applyEntryAsMemberLocked(hc *homeconn.Home, r *roster.Record, alive bool, list wire.HomeList) {
	if known := t.Table.Get(r.Key); known != nil && known.HomeList.Number > list.Number {
		// Another home has delivered a newer list, which may no longer include this home.
		list = known.HomeList
	}
	switch {
	case r.Leaving:
		// The goodbye is signed by the leaf, so it is accepted from any home.
		t.ApplyReportLocked(r)
	case alive && slices.Contains(list.Homes, hc.Name):
		hc.Alive[r.Key] = true
		t.ApplyReportLocked(r.WithHomeList(list))
		t.ApplyHomeListLocked(r.Key, list)
	default:
		// The home has lost the leaf, or the leaf has chosen other homes.
		t.FailUnlessReportedLocked(r.Key)
	}
}

// applyEntryAsLeafLocked applies a home's report about r. A failure applies without a grace period, because the home
// has already waited.
func (t *Tracker) applyEntryAsLeafLocked(hc *homeconn.Home, r *roster.Record, entry wire.Entry) {
	list := wire.HomeList{Homes: entry.Homes}
	known := t.Table.Get(r.Key)
	switch {
	case entry.Alive || r.Leaving:
		hc.Alive[r.Key] = true
		t.ApplyReportLocked(r.WithHomeList(list))
	case t.IsReportedAliveLocked(r.Key):
		// Another home still reports the node as alive.
		// If r is a home, that report may be its own, so check that the homes still respond.
		if r.Home {
			t.conns.CheckLocked()
		}
		return
	case known == nil && !t.Roster.IsStaleLocked(r) && t.Table.HasCapacityFor(r):
		// The node failed before this leaf learned of it.
		t.Roster.StoreLocked(r.With(roster.Failed))
	case known != nil && known.Status != roster.Left && r.Stamp > known.Stamp && !r.Contradicts(known):
		// The node changed its record and then failed, and this leaf missed both.
		t.Roster.StoreLocked(r.With(roster.Failed).Inherit(known))
	default:
		t.failUnheardLocked(r.Key)
	}
	if now := t.Table.Get(r.Key); now != nil && now.Leaf && !slices.Equal(now.HomeList.Homes, list.Homes) {
		t.Roster.StoreLocked(now.WithHomeList(list))
	}
}

// applyAgeLocked updates a departed node's record with the time at which it went down, and whether it has been
// forgotten. known is the record from before the entry was applied, or nil.
func (t *Tracker) applyAgeLocked(hc *homeconn.Home, entry wire.Entry, known *roster.Record) {
	r := t.Table.Get(entry.Key)
	if r == nil || r.Alive() || r.CertificateErr != nil {
		return
	}
	dated := *r
	switch {
	case entry.Down != 0:
		dated.Since, dated.Undated = time.Now().Add(-entry.Age), false
		dated.Forgotten = r.Forgotten || entry.Down == wire.DownForgotten
	case known.Alive() && hc.Listed, known != nil && known.Status == r.Status:
		return // this node observed the change itself, so its own time is accurate
	default:
		dated.Undated = true
	}
	t.Roster.StoreLocked(&dated)
}

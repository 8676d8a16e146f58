package presence

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// feed is the state of the reports on one connection. A home first sends its full list, less what the node claims to
// know, and then every change.
type feed struct {
	// claimed holds the instances that this leaf told the home are alive. Each is removed when the home reports on it.
	claimed  map[string]*roster.Record
	unlisted map[string]bool // keys of formerly live nodes that the home's list omitted

	// listAgain is set if this node rejected a report that it may need later: the node is reported as alive, or the
	// charter lacks its invitation or issuer. The channel is closed when this node's trust changes, and the list must
	// then be requested again. A home therefore cannot cause more than one reconnection per change.
	listAgain <-chan struct{}

	// referrals maps the key of each live leaf that this home does not serve to that leaf's homes. Only observers
	// receive referrals, and the map is nil on a leaf's connections.
	referrals map[string][]string
}

func (f *feed) isWatch() bool { return f.referrals != nil }

func (f *feed) noteReferral(entry wire.Entry) {
	delete(f.referrals, entry.Key)
	if f.isWatch() && entry.Down == 0 && len(entry.Homes) > 0 && len(f.referrals) < roster.MaxLeaves {
		f.referrals[entry.Key] = entry.Homes
	}
}

func (t *Tracker) handleFrame(hc *homeconn.Home, kind byte, body []byte) error {
	switch kind {
	case wire.FrameEntry:
		entry, err := wire.ParseEntry(body)
		if err != nil {
			return err
		}
		t.handleEntry(hc, entry)
	case wire.FrameListed:
		t.handleListed(hc, wire.ParseListed(body))
	}
	return nil
}

// FollowLocked builds the FrameFollow in which a leaf summarizes its member list for a home. selection holds the
// records about which that home will report.
func (t *Tracker) FollowLocked(hc *homeconn.Home, selection []*roster.Record) *wire.Follow {
	f := t.feeds[hc]
	follow := &wire.Follow{Sums: homeconn.BucketSums(selection, t.Key)}
	f.claimed = make(map[string]*roster.Record)
	for _, r := range selection {
		switch {
		case !homeconn.IsFed(r, t.Key) || r.Status == roster.Left:
			// The record is in no digest, so the home assumes nothing about it.
		case r.Alive() || t.lastAlive[r.Key] && r.CertificateErr == nil:
			// Claim a node as alive even if it was marked as failed when this leaf lost its homes, so that the home
			// need not resend it.
			f.claimed[r.Key] = r
		default:
			follow.Failed = append(follow.Failed, r.Instance)
		}
	}
	return follow
}

// listAgainRate limits how often a node reconnects to a home to recover a missing record. Reconnecting does not help if
// the node keeps rejecting that record.
var listAgainRate = pace.Rate{Every: 10 * time.Minute, Burst: 1}

// ListAgainAfterTrustChange closes the connections on which entries were rejected before this node's trust changed. A
// home does not resend an unchanged entry, but a new connection resynchronizes the lists.
func (t *Tracker) ListAgainAfterTrustChange() {
	t.Roster.Lock()
	defer t.Roster.Unlock()
	for hc, f := range t.feeds {
		select {
		case <-f.listAgain:
			f.listAgain = nil
			hc.Close()
		default:
		}
	}
}

// handleListed handles the end of a home's initial list. equal is a bit mask of the buckets in which the home's digests
// match the leaf's. In those buckets, the nodes that the leaf listed as alive are confirmed as alive.
func (t *Tracker) handleListed(hc *homeconn.Home, equal uint64) {
	t.Roster.Lock()
	defer t.Roster.Unlock()
	f := t.feeds[hc]
	if f == nil || hc.Listed {
		return
	}
	for key, r := range f.claimed {
		if now := t.Table.Get(key); now != nil && equal&(1<<homeconn.BucketOf(r)) != 0 {
			hc.Alive[key] = true
			t.ApplyReportLocked(now)
		}
	}
	t.noteUnlistedLocked(hc, f)
	f.claimed = nil
	t.lastAlive = nil
	t.conns.MarkListedLocked(hc)
}

// noteUnlistedLocked records, for ForgetUnlisted, the nodes that this leaf knew as alive but that a home's full list
// omits. If the home kept running while the leaf was offline, those nodes must have left so long ago that their records
// have expired.
func (t *Tracker) noteUnlistedLocked(hc *homeconn.Home, f *feed) {
	if home := t.Table.Current(hc.Name); home == nil || !hc.Alive[home.Key] || !t.lastAlive[home.Key] {
		return
	}
	f.unlisted = make(map[string]bool)
	for key := range f.claimed {
		if !hc.Alive[key] {
			f.unlisted[key] = true
		}
	}
}

// ForgetUnlisted forgets the nodes that a home's list omitted, once they are marked as failed. It does not mark them as
// left, because a single home must not be able to hide a node permanently.
func (t *Tracker) ForgetUnlisted() {
	t.Roster.Lock()
	defer t.Roster.Unlock()
	for _, f := range t.feeds {
		for key := range f.unlisted {
			r := t.Table.Get(key)
			if r.Alive() {
				continue
			}
			delete(f.unlisted, key)
			if r != nil && r.Status == roster.Failed {
				t.Roster.HideLocked(r)
			}
		}
	}
}

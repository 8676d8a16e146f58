package roster

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"time"
)

// This file contains everything that modifies the table.

// ReliesOnHomesLocked reports whether the homes watch r, rather than memberlist.
func (rs *Roster) ReliesOnHomesLocked(r *Record) bool {
	return (r.Leaf || rs.IsLeaf()) && r.Key != rs.key
}

// ApplyLocked combines a peer's valid record with what is known about the instance, and stores the result.
func (rs *Roster) ApplyLocked(r *Record) {
	known := rs.Table.Get(r.Key)
	switch {
	case known == nil:
	case known.Status == Left, r.Contradicts(known):
		return // an instance cannot return after leaving, or contradict its signed record
	case known.Alive() && known.Addr == r.Addr && bytes.Equal(known.Raw, r.Raw):
		return // no change, as after a refutation
	// The record is newer. An unsigned record always counts as newer, because memberlist has already ordered those.
	case !r.Signed() || r.Stamp > known.Stamp || r.Leaving:
		if known.Alive() && r.Stamp > known.Stamp {
			rs.Ages.Observe(time.Since(time.UnixMilli(int64(r.Stamp))))
		}
		r = r.Inherit(known)
	case known.Alive():
		return // an older record, or a replay
	default:
		r = known.With(Alive) // a failed instance has returned without a newer record
	}
	for service, endpoint := range r.Services {
		rs.NoteIfDisallowed(r, service, endpoint)
	}
	if r.Leaving {
		rs.NoteGoodbyeLocked(r.Key)
	} else if err := rs.CertificateError(r); err != nil { // revoked or expired since it was parsed
		r = rs.WithInvalidCertificate(r, err)
	}
	rs.StoreLocked(r)
	if rs.ReliesOnHomesLocked(r) || known != nil && known.Leaf {
		rs.Handovers.Publish(r) // one of the two nodes is a leaf, or a leaf has become a member
	}
	if r.Alive() && r.Name == rs.name {
		rs.rivalSeen.Notify()
	}
}

// ApplyGossipLocked applies the record of an instance that memberlist considers alive.
func (rs *Roster) ApplyGossipLocked(r *Record) {
	rs.Table.InMemberlist[r.Key] = r.Stamp
	gossiped := *r
	gossiped.Gossiped = true
	rs.ApplyLocked(&gossiped)
	if known := rs.Table.Get(r.Key); known != nil && !known.Gossiped { // the record first arrived by another route
		updated := *known
		updated.Gossiped = true
		rs.Table.put(&updated)
		rs.advance()
	}
}

// DropGossipLocked records that memberlist considers an instance gone. That alone does not change its status.
func (rs *Roster) DropGossipLocked(key string) { delete(rs.Table.InMemberlist, key) }

// FailLocked marks a live instance as failed, unless memberlist watches it and considers it alive.
func (rs *Roster) FailLocked(key string) {
	if r := rs.Table.Get(key); r.Alive() && (rs.ReliesOnHomesLocked(r) || !rs.Table.MemberlistHolds(key)) {
		rs.StoreLocked(r.With(Failed))
		rs.RequestRejoin()
	}
}

// NoteGoodbyeLocked records that an instance has left gracefully, so that delayed gossip cannot list it again. Call it
// before storing the instance's new status.
func (rs *Roster) NoteGoodbyeLocked(key string) {
	if rs.Table.noteGoodbye(key) {
		rs.Goodbyes.Publish(rs.Table.Get(key))
	}
}

// HideLocked unlists a departed instance. The record stays, so that replayed gossip about it is still recognized as old.
func (rs *Roster) HideLocked(r *Record) {
	hidden := *r
	hidden.Forgotten = true
	rs.StoreLocked(&hidden)
}

// StoreLocked stores a record without comparing it with the known one, and publishes the change.
func (rs *Roster) StoreLocked(r *Record) {
	rs.version.Add(1) // first, so that a reader who sees any effect without the lock no longer trusts a cached result
	c := Change{Previous: rs.Table.Get(r.Key), Record: r}
	c.Before, c.After = rs.Table.put(r)
	if r.Key == rs.key {
		rs.isLeaf.Store(r.Leaf)
	}
	if rs.IsAlone() && rs.Table.Live > 1 {
		rs.joinedAt = time.Now()
		rs.FirstPeers.Publish(r)
	}
	rs.countLocked()
	if c.IsListed() {
		rs.meetLocked(c.After)
	}
	rs.advanced.Notify()
	rs.Changes.Publish(c)
	if r.Observer && !r.Alive() && r.Key != rs.key {
		rs.Table.remove(r.Key) // observers are never listed, so a departed one need not be kept
	}
	if c.IsListed() {
		rs.Wake()
	}
}

func (rs *Roster) countLocked() {
	rs.gossiping.Store(int64(max(rs.Table.Gossiping(), 1)))
	rs.living.Store(int64(rs.Table.Live))
}

func (rs *Roster) meetLocked(r *Record) {
	switch {
	case !r.Alive() || r.Key == rs.key || rs.HasMetPeer():
	case rs.isObserver && (rs.onlyMember == "" || rs.onlyMember == r.Name):
		rs.onlyMember = r.Name
	default:
		rs.metPeer.Store(true)
	}
}

// RemoveLocked drops records that this node no longer keeps. The instances themselves have not changed.
func (rs *Roster) RemoveLocked(records ...*Record) {
	for _, r := range records {
		rs.Table.remove(r.Key)
	}
	rs.countLocked()
	rs.Invalidate()
	for _, r := range records {
		rs.Removals.Publish(r)
	}
}

// ExpireLocked drops the left and failed instances that are older than the given ages, without publishing that.
func (rs *Roster) ExpireLocked(left, failed time.Duration) {
	if rs.Table.expire(time.Now(), left, failed) {
		rs.advance()
	}
}

// SwitchRoleLocked hands every instance over to the source that now watches it. Call it after storing the record in
// which this node becomes a leaf or a member, without releasing the lock in between.
func (rs *Roster) SwitchRoleLocked() {
	rs.RoleChanges.Publish(rs.SelfLocked())
	for _, r := range slices.Collect(rs.Table.All()) {
		rs.Handovers.Publish(r)
	}
}

// StoreServicesLocked replaces the fetched services of r. The error is a *codec.LimitError; see MaxWeight.
func (rs *Roster) StoreServicesLocked(r *Record, set Services) error {
	if err := rs.Table.reserve(set.Weight() - r.Fetched.Weight()); err != nil {
		return err
	}
	next := *r
	next.Fetched = set
	rs.StoreLocked(&next)
	return nil
}

// NoteIfDisallowed counts and logs a service of r that lookups will ignore because of its host.
func (rs *Roster) NoteIfDisallowed(r *Record, service, endpoint string) {
	if !r.Allows(endpoint) {
		rs.Elsewhere.Add(1)
		rs.log.Warn("ignored a service whose host is not the member's address and is not allowed by Config.Endpoints or EndpointDomains", "peer", r.Name, "service", service, "endpoint", endpoint)
	}
}

// WithInvalidCertificate logs that r's certificate was rejected with err, and returns the record to store for it.
func (rs *Roster) WithInvalidCertificate(r *Record, err error) *Record {
	const msg = "a member's certificate is no longer valid"
	rs.log.Line(msg+r.Name, slog.LevelWarn, msg, "peer", r.Name, "err", err) // rate-limited per member, so that each revocation is logged
	failed := r.With(Failed)
	failed.CertificateErr = fmt.Errorf("%w: %w", ErrUnproven, err)
	return failed
}

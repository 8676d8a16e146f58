// Package roster is a node's member list. A [Roster] owns the table of instances and its lock, decides which of two
// records is newer, and publishes every change to the other parts of the node. It has no goroutines, and sends nothing.
//
// The roster does not detect failures. Each instance is watched by one of two sources, which are trusted differently:
//
//   - memberlist watches the members of a node that is itself a member. Anyone with the gossip key can forge its
//     failure reports, so package liveness confirms each with a direct probe.
//   - The homes watch all other instances, and report over authenticated connections. Package presence decides which
//     home to believe.
//
// A source calls [Roster.ApplyLocked] for an instance that it finds alive, and stores the status Failed for one that it
// does not. No source can undo a goodbye, or list a node whose certificate is invalid.
//
// The lock also guards those fields of the other parts that must change together with the table. Throughout package
// cluster and its parts, a function whose name ends in Locked needs this lock, unless its comment names another.
package roster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/monitor/meter"
)

type Config struct {
	Key        string // of this node's instance
	Observer   bool
	MaxMembers int
	Trust      Trust
	Log        *ratelog.Log
}

// Trust judges the certificates in records. Its answers can change at any time, and may be slow.
type Trust interface {
	CertificateError(*Record) error // nil for an unsigned record
	MayBeHome(*Record) bool
	TrustChanged() <-chan struct{} // closed when the node's identity, revocations or policy change
}

// Roster is a node's member list. It is safe for concurrent use once this node's own record has been stored.
type Roster struct {
	sync.RWMutex
	Trust
	Table *Table

	// These events are published with the lock held.
	Changes     Feed[Change]
	FirstPeers  Feed[*Record] // this node is no longer alone; published before IsAlone or HasMetPeer shows it
	Removals    Feed[*Record] // see RemoveLocked
	Goodbyes    Feed[*Record] // a live instance has said goodbye; its new status is stored next
	Handovers   Feed[*Record] // the source that watches an instance may have changed; see ReliesOnHomesLocked
	RoleChanges Feed[*Record] // this node, whose record is published, has become a leaf or a member

	Ages      meter.Histogram // how old the signed updates were when they arrived
	Elsewhere atomic.Uint64   // services offered at a host that is not allowed

	// Rejected counts the records that the sources have refused, by reason.
	Rejected struct{ Departed, Contradictory, Stale, Full, Unsigned atomic.Uint64 }

	name, key  string
	isObserver bool
	log        *ratelog.Log

	gossiping, living atomic.Int64
	isLeaf, metPeer   atomic.Bool
	version           atomic.Uint64
	advanced, changed await.Notifier
	rivalSeen         await.Notifier
	rejoins           chan struct{}

	// The lock guards this block.
	joinedAt   time.Time
	onlyMember string
	topRival   *Record // the highest-ranked signed record that has outranked this node; its instance may have left
}

// Change describes a record that was stored.
type Change struct {
	Previous, Record *Record // of the instance; Previous is nil for a new one
	Before, After    *Record // the current records of its name; either may be nil
}

// IsListed reports whether the member list has changed. It has not if the record belongs to an observer, or to an
// instance that another has replaced.
func (c Change) IsListed() bool { return c.Before != c.After }

// Open returns an empty Roster. The caller must store this node's own record first.
func Open(c Config) *Roster {
	return &Roster{
		Trust: c.Trust, Table: newTable(c.Key, c.MaxMembers),
		name: NameOf(c.Key), key: c.Key, isObserver: c.Observer, log: c.Log, rejoins: make(chan struct{}, 1),
	}
}

// Gossiping returns the number of live instances that gossip, which is at least 1.
func (rs *Roster) Gossiping() int64 { return rs.gossiping.Load() }

// Living returns the number of live instances, including leaves.
func (rs *Roster) Living() int { return int(rs.living.Load()) }

// IsAlone reports whether no other instance is alive. Unlike IsAloneLocked, it counts observers.
func (rs *Roster) IsAlone() bool { return rs.living.Load() < 2 }

// IsLeaf reports whether this node is a leaf. It takes no lock, so the answer may be outdated unless the caller holds it.
func (rs *Roster) IsLeaf() bool { return rs.isLeaf.Load() }

// LeafFlag returns the variable behind IsLeaf, which the caller must not modify.
func (rs *Roster) LeafFlag() *atomic.Bool { return &rs.isLeaf }

// JoinedAtLocked returns when this node last stopped being alone.
func (rs *Roster) JoinedAtLocked() time.Time { return rs.joinedAt }

// HasMetPeer reports whether another member or leaf has been alive since this node started. An observer does not count
// its only member until [Roster.ConfirmOnlyMember], because that member may not have joined its own cluster.
func (rs *Roster) HasMetPeer() bool { return rs.metPeer.Load() }

// OnlyMemberLocked returns the one node that an observer has met, for as long as HasMetPeer is false.
func (rs *Roster) OnlyMemberLocked() string { return rs.onlyMember }

func (rs *Roster) ConfirmOnlyMember() {
	rs.Lock()
	defer rs.Unlock()
	rs.metPeer.Store(true)
	rs.Invalidate()
}

// Version returns a number that increases whenever the result of a read may have changed. It increases before any reader
// is woken, so a result may be cached under the version that was read before it.
func (rs *Roster) Version() uint64 { return rs.version.Load() }

// Counter returns the variable behind Version, which the caller must not modify.
func (rs *Roster) Counter() *atomic.Uint64 { return &rs.version }

// NextVersion returns a channel that is closed when Version increases.
func (rs *Roster) NextVersion() <-chan struct{} { return rs.advanced.Next() }

// NextChange returns a channel that is closed when the member list changes, or Wake is called.
func (rs *Roster) NextChange() <-chan struct{} { return rs.changed.Next() }

// Wake makes waiting readers read again, because something that they combine with the list has changed, such as the policy.
func (rs *Roster) Wake() { rs.changed.Notify() }

// Invalidate is like Wake, but also outdates cached results.
func (rs *Roster) Invalidate() {
	rs.advance()
	rs.Wake()
}

func (rs *Roster) advance() {
	rs.version.Add(1)
	rs.advanced.Notify()
}

// RequestRejoin signals that a member is missing, or that dialing the missing ones may now succeed.
func (rs *Roster) RequestRejoin() { await.Signal(rs.rejoins) }

func (rs *Roster) RejoinRequests() <-chan struct{} { return rs.rejoins }

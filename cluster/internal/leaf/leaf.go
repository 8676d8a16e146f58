// Package leaf keeps a node that cannot accept connections in its cluster. Package homeconn explains leaves and homes,
// and package reach decides whether a node is a leaf.
//
// A [Leaf] finds its first home through a seed (join.go). From then on, [Leaf.Run] keeps two homes (choose.go), dials
// replacements with backoff (attempt.go), and sleeps between attempts if that saves power (powersave.go). The leaf sends
// each home its record and the signed list of its homes (connect.go). What the homes report goes to package presence.
package leaf

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/demand"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Dialer connects a Leaf to members, and keeps the node's other connections in step with the leaf's homes.
type Dialer interface {
	// DialHome opens an authenticated control connection to member, or to any node at addr if member is nil. It calls
	// connected when TCP has connected. It fails with homeconn.ErrAlreadyHome instead of replacing a working connection.
	DialHome(ctx context.Context, member *roster.Record, addr netip.AddrPort, connected func()) (*homeconn.Home, error)

	// TryWithOthers calls try for addr and, if that node refuses, for the members that it suggests.
	TryWithOthers(ctx context.Context, addr netip.AddrPort, try func(netip.AddrPort) error) error

	Addr(member *roster.Record) netip.AddrPort         // the address to dial first
	Candidates(member *roster.Record) []netip.AddrPort // all addresses at which member may be reached

	CloseRelayedBy(home string) // the home has gone silent
	AnnounceMove()              // tells the leaves that this leaf talks to about its new address
	NoteMove()                  // closes the connections that use the old address
	Moves() int                 // counts the calls of NoteMove
}

// Signer signs the list of a leaf's homes.
type Signer interface {
	SealHomeList(wire.HomeList) ([]byte, error)
	SignedWithLocked() []byte // the certificate that this node's record is signed with
}

type Config struct {
	Conns    *homeconn.Set
	Presence *presence.Tracker
	Demand   *demand.Demand
	Dialer   Dialer
	Signer   Signer

	Network   underlay.Network
	IsWatched func() bool // reports whether the OS notifies the node of changes to the host's network
	SavePower bool
	NoDirect  bool // do not reveal which site this leaf is at
}

// Leaf is this node's role as a leaf. It is idle while the node is a member.
type Leaf struct {
	part.Env
	Config

	Admitted roster.Feed[*homeconn.Home] // the first home has sent its list; the roster's lock is held

	wakeup     chan struct{}
	sleepEnded await.Notifier // interrupts a power-saving sleep
	moved      await.Notifier
	seedLocks  sync.Map // serializes the joins at each seed address

	// The roster's lock guards the remaining fields.
	uplinks    []*uplink
	tried      map[string]*dialState      // by the member's name
	sources    map[string]homeconn.Source // this leaf's source address, as each home last saw it
	signedWith []byte                     // the certificate that the HomeList is signed with
	redialAt   time.Time                  // earliest time to replace a lost home while another is responsive
	isMoving   bool                       // an attempt to replace a home at its request is in progress
	admitted   bool
	eagerUntil time.Time // the end of phaseEager
	outage     outage
	site       site
}

// uplink is the connection to one of the leaf's homes.
type uplink struct {
	*homeconn.Home
	record    []byte // this node's record, as last sent to the home
	temporary bool   // the home is a seed, and should be replaced to spread the load
	yields    bool   // the home has asked to be replaced; see balance.go
}

func New(env part.Env, c Config) *Leaf {
	l := &Leaf{
		Env:     env,
		Config:  c,
		wakeup:  make(chan struct{}, 1),
		tried:   make(map[string]*dialState),
		sources: make(map[string]homeconn.Source),
		site:    site{neighbors: make(map[string]func())},
	}
	env.Roster.Changes.Subscribe(func(c roster.Change) {
		if env.Roster.IsLeaf() && !c.Record.Leaf {
			l.wake() // a home may have left, or a possible home may have joined
		}
	})
	env.Roster.RoleChanges.Subscribe(func(*roster.Record) { l.admitted, l.uplinks = false, nil })
	c.Conns.Listed.Subscribe(l.noteListedLocked)
	c.Conns.Frames.Add(l.handleNeighbors)
	if !env.Observer && !c.NoDirect {
		c.Conns.Connected.Subscribe(l.sendSiteLocked)
	}
	c.Presence.Pause = l.sleepUnless
	return l
}

// noteListedLocked is called after a home has sent its full member list.
func (l *Leaf) noteListedLocked(hc *homeconn.Home) {
	if l.Roster.IsLeaf() && !l.admitted {
		l.admitted = true
		l.Admitted.Publish(hc)
	}
	if l.introduceLocked() { // must run before Run closes a surplus connection
		l.Roster.RequestRejoin()
	}
	l.sleepEnded.Notify() // wake the leaf, which may be asleep if a rejoin found this home through a seed
	l.wake()
}

// NoteTrustChange is called when the node's identity has changed. The policy may now allow different homes.
func (l *Leaf) NoteTrustChange() {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	l.beEagerLocked()
	l.wake()
}

// RedialLocked is called when the host's address has changed. It closes the control connections, which use the old one,
// and lets every member be dialed immediately.
func (l *Leaf) RedialLocked() {
	l.Conns.HangUpLocked("")
	clear(l.tried)
	l.moved.Notify()
}

// NextMove returns a channel that is closed when the address of the leaf or of its router changes.
func (l *Leaf) NextMove() <-chan struct{} { return l.moved.Next() }

// Err returns why this leaf has no home, or nil if it has one or the cause is unknown. It prefers the error of an attempt
// that connected, which is more informative.
func (l *Leaf) Err() (err error) {
	l.Roster.RLock()
	defer l.Roster.RUnlock()
	if !l.Conns.IsHomelessLocked() {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(l.tried)) {
		if t := l.tried[name]; t.err != nil && (err == nil || t.result == attemptRejected) {
			err = fmt.Errorf("%s: %w", name, t.err)
		}
	}
	return err
}

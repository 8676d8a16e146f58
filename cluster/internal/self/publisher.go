// Package self maintains a node's own record, from which other nodes learn its addresses, tags, services and role.
//
// Every change goes through [Publisher.Update]. The Publisher fits the change into the 512 bytes of gossip metadata,
// signs the result if the node has a certificate (record.go, seal.go), stores it in the roster, and has it gossiped.
// Services that do not fit are kept for peers to fetch (services.go).
package self

import (
	"bytes"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

type Config struct {
	Metadata wirefmt.Metadata   // the initial metadata
	Identity *identity.Identity // nil without certificates
	Gap      time.Duration      // minimum interval between updates, after an initial burst

	Gossip      func() // makes memberlist read the record and queue it; the node then calls NotePublished
	SendPacket  func(to *roster.Record, msg []byte) error
	ClosedError func(op string) error // returns the error of Update once the node is stopping
}

// Publisher maintains this node's own record.
type Publisher struct {
	part.Env
	Config
	Flushes roster.Feed[struct{}] // a changed record is about to be gossiped; the roster's lock is not held

	advertise netip.AddrPort

	// The roster's lock guards this block, which changes together with this node's record.
	metadata wirefmt.Metadata
	own      servicesync.Own // services that are not in the metadata
	encoded  []byte          // encoded form of metadata
	signer   []byte          // the certificate that the record is signed with

	publishing        chan struct{}          // a lock, held by Flush
	published         atomic.Pointer[[]byte] // memberlist's copy of the record
	flushPending      atomic.Bool
	shortSeals        atomic.Bool // signatures carry only the certificate's fingerprint
	certificatePacket atomic.Pointer[certificatePacket]
}

func New(env part.Env, c Config) *Publisher {
	return &Publisher{Env: env, Config: c, metadata: c.Metadata, publishing: make(chan struct{}, 1)}
}

// Start stores the first record, with the address of the open gossip port. Call it before any other method.
func (p *Publisher) Start(advertise netip.AddrPort) error {
	p.advertise = advertise
	p.Roster.Lock()
	defer p.Roster.Unlock()
	return p.RefreshRecordLocked()
}

// publishBurst is how many consecutive changes are published immediately. Later ones are batched, one batch per
// Config.Gap.
const publishBurst = 8

// Update runs change with the roster's lock held, and publishes the result. Within the rate limit, it publishes before
// returning, so that nodes that join through this one see the change. op describes the operation in errors.
func (p *Publisher) Update(op string, change func() error) (err error) {
	p.Roster.Lock()
	if p.Stopping() {
		err = p.ClosedError(op)
	} else if cause := change(); cause != nil {
		err = fmt.Errorf("cluster: %s: %w", op, cause)
	}
	p.Roster.Unlock()
	if p.Stopping() || p.isPublished() {
		return err
	}
	p.SpreadCertificate()
	// A node that is alone generates no gossip, so it is not rate-limited.
	if p.Roster.IsAlone() || p.Limiter.Allow("publish", pace.Rate{Every: p.Clock.Scaled(p.Gap), Burst: publishBurst}) {
		p.Flush()
	} else {
		p.flushLater()
	}
	return err
}

// Flush passes changed metadata to memberlist, and to the homes if this node is a leaf. Call it before a state
// exchange, which would otherwise send memberlist's outdated copy of the record.
//
// The lock is a channel because Flush waits on a timer, and simulated time does not advance while a goroutine is
// blocked on a mutex.
func (p *Publisher) Flush() {
	p.publishing <- struct{}{}
	defer func() { <-p.publishing }()
	if p.isPublished() {
		return
	}
	p.Flushes.Publish(struct{}{})
	p.Gossip()

	// Retry if the update was lost. memberlist silently drops it if a concurrent refutation uses the next incarnation
	// number.
	if !p.isPublished() {
		p.flushLater()
	}
}

// GossipAgain makes memberlist gossip this node's record again. This is needed after an outage, because memberlist
// transmits each update only a few times, even if the link is down.
func (p *Publisher) GossipAgain() {
	p.publishing <- struct{}{}
	defer func() { <-p.publishing }()
	p.Gossip()
}

// NotePublished records which record memberlist has.
func (p *Publisher) NotePublished(raw []byte) { p.published.Store(&raw) }

func (p *Publisher) isPublished() bool {
	return bytes.Equal(*p.published.Load(), p.Roster.Self().Raw)
}

func (p *Publisher) flushLater() {
	if !p.flushPending.Swap(true) {
		p.Go(func() {
			if await.Sleep(p.Ctx, p.Clock.Scaled(p.Gap)) {
				p.flushPending.Store(false)
				p.Flush()
			}
		})
	}
}

// AnnounceRecord sends this node's record directly to all members, for changes that should not wait for gossip.
func (p *Publisher) AnnounceRecord() {
	p.Flush()
	// Send only signed records directly. An unsigned record has no timestamp, so only memberlist's gossip can order it.
	if p.Identity == nil {
		return
	}
	msg := wire.UserMsg(wire.MsgRecord, p.Roster.Self().Raw)
	for _, r := range p.Roster.LivePeers() {
		if !r.Leaf {
			_ = p.SendPacket(r, msg)
		}
	}
}

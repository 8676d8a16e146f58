package cluster

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// publisher maintains this node's own record: it applies changes, signs the record, and passes it to memberlist and
// to the homes. Its other methods are in service.go and auth_verifier.go.
type publisher struct {
	node *Node

	// Node.mu guards the next four fields, which change together with this node's record in the table.
	metadata wirefmt.Metadata
	own      servicesync.Own // services that are not in the metadata
	encoded  []byte          // encoded form of metadata
	signer   []byte          // the certificate that the record is signed with

	publishing        chan struct{}          // a lock, held by flush
	published         atomic.Pointer[[]byte] // memberlist's copy of the record
	flushPending      atomic.Bool
	shortSeals        atomic.Bool // signatures carry only the certificate's fingerprint
	certificatePacket atomic.Pointer[certificatePacket]
}

func newPublisher(n *Node) *publisher {
	return &publisher{node: n, metadata: n.settings.metadata, publishing: make(chan struct{}, 1)}
}

// Node.mu is held.
func (p *publisher) signedWithLocked() []byte { return p.signer }

// furtherServicesLocked returns the services that are not in the metadata. Node.mu is held.
func (p *publisher) furtherServicesLocked() servicesync.Own { return p.own }

// Node.mu is held.
func (p *publisher) serviceCountLocked() int { return len(p.metadata.Services) + p.own.Len() }

// publishBurst is how many consecutive changes are published immediately. Later ones are batched, one batch per
// publishGap.
const publishBurst = 8

// update runs change with Node.mu held, and publishes the result. Within the rate limit, it publishes before
// returning, so that nodes that join through this one see the change. op describes the operation in errors.
func (p *publisher) update(op string, change func() error) (err error) {
	n := p.node
	n.mu.Lock()
	if n.stopping() {
		err = n.closedError(op)
	} else if cause := change(); cause != nil {
		err = fmt.Errorf("cluster: %s: %w", op, cause)
	}
	n.mu.Unlock()
	if n.stopping() || p.isPublished() {
		return err
	}
	p.spreadCertificate()
	// A node that is alone generates no gossip, so it is not rate-limited.
	if n.view.isAlone() || n.limiter.Allow("publish", pace.Rate{Every: n.timing.scaled(n.settings.profile.publishGap), Burst: publishBurst}) {
		p.flush()
	} else {
		p.flushLater()
	}
	return err
}

// fitLocked is like setLocked, but makes space if the signed metadata is too large. It first moves the services out of
// the metadata. If that is not enough, it replaces a large certificate with its fingerprint. Node.mu is held.
func (p *publisher) fitLocked(change func(*wirefmt.Metadata)) error {
	n := p.node
	err := p.setLocked(change)
	if n.identity == nil || !overLimit(err) {
		return err
	}
	var moved []wirefmt.Service
	for name, endpoint := range p.metadata.Services {
		moved = append(moved, wirefmt.Service{Name: name, Endpoint: endpoint})
	}
	if len(moved) > 0 && p.changeOwnLocked(moved...) == nil {
		return p.fitLocked(change)
	}
	if friend.Of(n.identity).SealSize() > largeSeal && !p.shortSeals.Swap(true) {
		err = p.fitLocked(change)
		if err == nil {
			n.log.Info("the certificate does not fit the gossip metadata and is sent separately")
		}
		p.shortSeals.Store(err == nil)
	}
	return err
}

// refreshRecordLocked stores a new record if there is none yet or the certificate has changed. Node.mu is held.
func (p *publisher) refreshRecordLocked() error { return p.fitLocked(func(*wirefmt.Metadata) {}) }

func overLimit(err error) bool { return errors.As(err, new(*codec.LimitError)) }

// Node.mu is held.
func (p *publisher) setLocked(change func(*wirefmt.Metadata)) error {
	return p.setWithLocked(p.own, change)
}

// setWithLocked changes the metadata and the additional services, and stores this node's new record. A new
// certificate alone also counts as a change. On error, nothing changes. Node.mu is held.
func (p *publisher) setWithLocked(own servicesync.Own, change func(*wirefmt.Metadata)) error {
	n := p.node
	md := p.metadata
	signer := n.certificate()
	md.Services = maps.Clone(md.Services)
	change(&md)
	also := md.Also
	md.Also = p.fittingAddresses(md)
	md.SetFilter(own.All, own.Len(), wirefmt.MaxMetadata-p.signingOverhead())
	encoded, err := md.Append(nil)
	if err != nil {
		return err
	}
	if bytes.Equal(encoded, p.encoded) && bytes.Equal(signer, p.signer) {
		// The encoded record is unchanged, so skip signing. Still save the full list of additional addresses, because
		// an address that did not fit in the record may have changed.
		p.metadata.Also = also
		return nil
	}
	previous := cmp.Or(n.selfLocked(), new(roster.Record))
	raw, err := p.sign(encoded, md.Revision != 0, previous.Stamp)
	if err != nil {
		return err
	}
	p.metadata = md
	p.metadata.Also = also // keep all addresses, because a later record may have space for them
	p.own = own
	p.encoded = encoded
	p.signer = signer
	r := roster.New(n.transport.Advertise, raw, md, anyHost).Inherit(previous)
	r.Fetched = own.Services
	n.storeLocked(r)
	return nil
}

// fittingAddresses returns as many of md.Also as fit in the record. Tags and services take priority.
func (p *publisher) fittingAddresses(md wirefmt.Metadata) []netip.Addr {
	md.Revision = 0 // measure without the revision and the service filter; a zero revision omits both
	space := wirefmt.MaxMetadata - p.signingOverhead() - revisionSize
	for ; len(md.Also) > 0; md.Also = md.Also[:len(md.Also)-1] {
		if encoded, err := md.Append(nil); err == nil && len(encoded) <= space {
			return md.Also
		}
	}
	return nil
}

// revisionSize is the size of Metadata.Revision in bytes. sign always reserves this space, because a node whose
// services outgrow the metadata must be able to publish a revision of its service list instead.
const revisionSize = 36

// signingOverhead returns the maximum number of bytes that sign adds.
func (p *publisher) signingOverhead() int {
	n := p.node
	addr := n.transport.Advertise.Addr()
	switch {
	case n.identity == nil:
		return 0
	case p.shortSeals.Load():
		return wirefmt.RecordSize(addr, 0, pki.MaxShortSeal)
	default:
		return wirefmt.RecordSize(addr, 0, friend.Of(n.identity).SealSize())
	}
}

// sign wraps encoded metadata in a signed record, if the node has a certificate.
func (p *publisher) sign(encoded []byte, hasRevision bool, lastStamp uint64) ([]byte, error) {
	if p.node.identity == nil {
		return encoded, nil
	}
	r := wirefmt.Record{Addr: p.node.transport.Advertise, Stamp: max(lastStamp+1, uint64(time.Now().UnixMilli())), Metadata: encoded}
	size := len(encoded) + p.signingOverhead()
	if !hasRevision {
		size += revisionSize
	}
	if size > wirefmt.MaxMetadata {
		return nil, &codec.LimitError{What: "signed metadata", Size: size, Limit: wirefmt.MaxMetadata}
	}
	var err error
	if r.Seal, err = p.newSeal(purposeRecord, r.Signed(nil)); err != nil {
		return nil, fmt.Errorf("sign: %w", err)
	}
	return r.Append(nil)
}

// flush passes changed metadata to memberlist, and to the homes if this node is a leaf. Call it before a state
// exchange, which would otherwise send memberlist's outdated copy of the record.
//
// The lock is a channel because flush waits on a timer, and simulated time does not advance while a goroutine is
// blocked on a mutex.
func (p *publisher) flush() {
	p.publishing <- struct{}{}
	defer func() { <-p.publishing }()
	if p.isPublished() {
		return
	}
	p.node.homes.sendRecord()
	// UpdateNode queues the update and then waits for its last transmission. The tiny timeout skips that wait,
	// whereas 0 would mean no timeout.
	_ = p.node.ml.UpdateNode(time.Nanosecond)

	// Retry if the update was lost. UpdateNode silently drops it if a concurrent refutation uses the next incarnation
	// number.
	if !p.isPublished() {
		p.flushLater()
	}
}

// gossipAgain makes memberlist gossip this node's record again. This is needed after an outage, because memberlist
// transmits each update only a few times, even if the link is down.
func (p *publisher) gossipAgain() {
	p.publishing <- struct{}{}
	defer func() { <-p.publishing }()
	_ = p.node.ml.UpdateNode(time.Nanosecond) // the tiny timeout skips the wait for transmission
}

func (p *publisher) notePublished(raw []byte) { p.published.Store(&raw) }

func (p *publisher) isPublished() bool {
	return bytes.Equal(*p.published.Load(), p.node.record(p.node.key).Raw)
}

func (p *publisher) flushLater() {
	n := p.node
	if !p.flushPending.Swap(true) {
		n.spawn(func() {
			if await.Sleep(n.ctx, n.timing.scaled(n.settings.profile.publishGap)) {
				p.flushPending.Store(false)
				p.flush()
			}
		})
	}
}

// announceRecord sends this node's record directly to all members, for changes that should not wait for gossip.
func (p *publisher) announceRecord() {
	n := p.node
	p.flush()
	// Send only signed records directly. An unsigned record has no timestamp, so only memberlist's gossip can order it.
	if n.identity == nil {
		return
	}
	msg := wire.UserMsg(wire.MsgRecord, n.record(n.key).Raw)
	for _, r := range n.livePeers() {
		if !r.Leaf {
			_ = n.sendPacket(r, msg)
		}
	}
}

package cluster

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	servicesync "github.com/parley-mesh/parley/cluster/internal/sync"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
)

// This file follows a change of this node's own record from the caller to memberlist.

// publishBurst is how many changes in a row are published at once. Later ones are batched, one batch per publishGap.
const publishBurst = 8

// updateSelf runs change with n.mu held, and publishes the result. Within the rate limit it does so before it returns,
// so that nodes which join through this one see the change. An error names op.
func (n *Node) updateSelf(op string, change func() error) (err error) {
	n.mu.Lock()
	if n.stopping() {
		err = n.closedError(op)
	} else if err = change(); err != nil {
		err = fmt.Errorf("cluster: %s: %w", op, err)
	}
	n.mu.Unlock()
	if n.stopping() || n.isPublished() {
		return err
	}
	n.spreadCertificate()
	if n.view.isAlone() || n.limiter.Allow("publish", pace.Rate{Every: n.timing.scaled(n.settings.profile.publishGap), Burst: publishBurst}) {
		n.flush()
	} else {
		n.flushLater()
	}
	return err
}

// fitSelf is setSelf for changes that may overfill signed metadata. It then moves the services out of the metadata,
// and after them a large certificate. n.mu is held.
func (n *Node) fitSelf(change func(*codec.Metadata)) error {
	err := n.setSelf(n.own, change)
	if n.identity == nil || !overLimit(err) {
		return err
	}
	var moved []codec.Service
	for name, endpoint := range n.self.Services {
		moved = append(moved, codec.Service{Name: name, Endpoint: endpoint})
	}
	if len(moved) > 0 && n.changeOwn(moved...) == nil {
		return n.fitSelf(change)
	}
	if n.identity.SealSize() > largeSeal && !n.shortSeals.Swap(true) {
		if err = n.fitSelf(change); err == nil {
			n.log.Info("the certificate does not fit the gossip metadata and is sent separately")
		}
		n.shortSeals.Store(err == nil)
	}
	return err
}

func overLimit(err error) bool { return errors.As(err, new(*codec.LimitError)) }

// anyHost lets this node see all of its own services.
var anyHost = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// setSelf changes the metadata and the services outside it, and stores this node's new record. A new certificate
// alone is a change too. After an error nothing has changed. n.mu is held.
func (n *Node) setSelf(own servicesync.Own, change func(*codec.Metadata)) error {
	md, signer := n.self, n.certificate()
	md.Services = maps.Clone(md.Services)
	change(&md)
	if n.settings.FetchOnDemand {
		md.SetFilter(own.All, own.Len(), codec.MaxMetadata-n.signingOverhead())
	}
	encoded, err := md.Append(nil)
	if err != nil || bytes.Equal(encoded, n.encoded) && bytes.Equal(signer, n.signer) {
		return err
	}
	previous := cmp.Or(n.table.Get(n.key), new(roster.Record))
	raw, err := n.sign(encoded, md.Revision != 0, previous.Stamp)
	if err != nil {
		return err
	}
	n.self, n.own, n.encoded, n.signer = md, own, encoded, signer
	r := roster.New(n.transport.Advertise, raw, md, anyHost).Inherit(previous)
	r.Fetched = own.Services
	n.store(r)
	return nil
}

// revisionSize is the size of Metadata.Revision in bytes. sign reserves it, so that a service can always be added.
const revisionSize = 36

// signingOverhead returns the bytes that sign adds at most.
func (n *Node) signingOverhead() int {
	switch addr := n.transport.Advertise.Addr(); {
	case n.identity == nil:
		return 0
	case n.shortSeals.Load():
		return codec.RecordSize(addr, 0, identity.MaxShortSeal)
	default:
		return codec.RecordSize(addr, 0, n.identity.SealSize())
	}
}

// sign wraps encoded metadata in a signed record, if the node has a certificate.
func (n *Node) sign(encoded []byte, hasRevision bool, lastStamp uint64) ([]byte, error) {
	if n.identity == nil {
		return encoded, nil
	}
	r := codec.Record{Addr: n.transport.Advertise, Stamp: max(lastStamp+1, uint64(time.Now().UnixMilli())), Metadata: encoded}
	size := len(encoded) + n.signingOverhead()
	if !hasRevision {
		size += revisionSize
	}
	if size > codec.MaxMetadata {
		return nil, &codec.LimitError{What: "signed metadata", Size: size, Limit: codec.MaxMetadata}
	}
	var err error
	if r.Seal, err = n.newSeal(purposeRecord, r.Signed(nil)); err != nil {
		return nil, fmt.Errorf("sign: %w", err)
	}
	return r.Append(nil)
}

// flush hands changed metadata to memberlist, and to the homes of a leaf.
// It precedes a state exchange, which carries memberlist's copy.
//
// The lock is a channel because flush waits for a timer, and simulated time stands still while a goroutine waits
// for a mutex.
func (n *Node) flush() {
	n.publishing <- struct{}{}
	defer func() { <-n.publishing }()
	if n.isPublished() {
		return
	}
	n.tellHomes()
	// UpdateNode queues the news and then waits for their last transmission,
	// which is of no interest; only a timeout above 0 ends that.
	_ = n.ml.UpdateNode(time.Nanosecond)

	// UpdateNode drops the update without an error if a refutation takes the next incarnation meanwhile.
	if !n.isPublished() {
		n.flushLater()
	}
}

// gossipAgain has memberlist spread this node's record anew. It transmits news only a few times, also into a dead link.
func (n *Node) gossipAgain() {
	n.publishing <- struct{}{}
	defer func() { <-n.publishing }()
	_ = n.ml.UpdateNode(time.Nanosecond) // as in flush
}

// isPublished reports whether memberlist has this node's latest record.
func (n *Node) isPublished() bool { return bytes.Equal(*n.published.Load(), n.record(n.key).Raw) }

// flushLater calls flush after publishGap, unless such a call is pending.
func (n *Node) flushLater() {
	if !n.flushPending.Swap(true) {
		n.spawn(func() {
			if await.Sleep(n.ctx, n.timing.scaled(n.settings.profile.publishGap)) {
				n.flushPending.Store(false)
				n.flush()
			}
		})
	}
}

package self

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// SignedWithLocked returns the certificate that the record is signed with, or nil.
func (p *Publisher) SignedWithLocked() []byte { return p.signer }

// FurtherServicesLocked returns the services that are not in the metadata.
func (p *Publisher) FurtherServicesLocked() servicesync.Own { return p.own }

func (p *Publisher) ServiceCountLocked() int { return len(p.metadata.Services) + p.own.Len() }

// FitLocked is like SetLocked, but makes space if the signed metadata is too large. It first moves the services out of
// the metadata. If that is not enough, it replaces a large certificate with its fingerprint. The services stay moved
// even if the change then fails.
func (p *Publisher) FitLocked(change func(*wirefmt.Metadata)) error {
	err := p.SetLocked(change)
	if p.Identity == nil || !overLimit(err) {
		return err
	}
	var moved []wirefmt.Service
	for name, endpoint := range p.metadata.Services {
		moved = append(moved, wirefmt.Service{Name: name, Endpoint: endpoint})
	}
	if len(moved) > 0 && p.changeOwnLocked(moved...) == nil {
		return p.FitLocked(change)
	}
	if friend.Of(p.Identity).SealSize() > largeSeal && !p.shortSeals.Swap(true) {
		err = p.FitLocked(change)
		if err == nil {
			p.Log.Info("the certificate does not fit the gossip metadata and is sent separately")
		}
		p.shortSeals.Store(err == nil)
	}
	return err
}

// RefreshRecordLocked stores a new record if there is none yet or the certificate has changed.
func (p *Publisher) RefreshRecordLocked() error { return p.FitLocked(func(*wirefmt.Metadata) {}) }

func overLimit(err error) bool { return errors.As(err, new(*codec.LimitError)) }

// SetLocked changes the metadata, and stores the new record. On error, nothing changes.
func (p *Publisher) SetLocked(change func(*wirefmt.Metadata)) error {
	return p.setWithLocked(p.own, change)
}

// setWithLocked changes the metadata and the additional services, and stores this node's new record. A new certificate
// alone also counts as a change. On error, nothing changes.
func (p *Publisher) setWithLocked(own servicesync.Own, change func(*wirefmt.Metadata)) error {
	md := p.metadata
	signer := p.certificate()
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
	previous := cmp.Or(p.Roster.SelfLocked(), new(roster.Record))
	raw, err := p.sign(encoded, md.Revision != 0, previous.Stamp)
	if err != nil {
		return err
	}
	p.metadata = md
	p.metadata.Also = also // keep all addresses, because a later record may have space for them
	p.own = own
	p.encoded = encoded
	p.signer = signer
	r := roster.New(p.advertise, raw, md, anyHost).Inherit(previous)
	r.Fetched = own.Services
	p.Roster.StoreLocked(r)
	return nil
}

// fittingAddresses returns as many of md.Also as fit in the record. Tags and services take priority.
func (p *Publisher) fittingAddresses(md wirefmt.Metadata) []netip.Addr {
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
func (p *Publisher) signingOverhead() int {
	addr := p.advertise.Addr()
	switch {
	case p.Identity == nil:
		return 0
	case p.shortSeals.Load():
		return wirefmt.RecordSize(addr, 0, pki.MaxShortSeal)
	default:
		return wirefmt.RecordSize(addr, 0, friend.Of(p.Identity).SealSize())
	}
}

// sign wraps encoded metadata in a signed record, if the node has a certificate.
func (p *Publisher) sign(encoded []byte, hasRevision bool, lastStamp uint64) ([]byte, error) {
	if p.Identity == nil {
		return encoded, nil
	}
	r := wirefmt.Record{Addr: p.advertise, Stamp: max(lastStamp+1, uint64(time.Now().UnixMilli())), Metadata: encoded}
	size := len(encoded) + p.signingOverhead()
	if !hasRevision {
		size += revisionSize
	}
	if size > wirefmt.MaxMetadata {
		return nil, &codec.LimitError{What: "signed metadata", Size: size, Limit: wirefmt.MaxMetadata}
	}
	var err error
	if r.Seal, err = p.Seal(wire.PurposeRecord, r.Signed(nil)); err != nil {
		return nil, fmt.Errorf("sign: %w", err)
	}
	return r.Append(nil)
}

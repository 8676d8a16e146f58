package cluster

import (
	"bytes"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/liveness"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
)

// This file enforces identity changes and certificate expiry on the member list and on open connections.

// enforcer applies the current identity to this node's record, the member list and the open connections.
type enforcer struct {
	*core
	verifier  *verifier
	publisher *self.Publisher
	liveness  *liveness.Source
	presence  *presence.Tracker
	home      *home.Server
	sharing   *sharing

	checking     await.Mutex // held by checkCertificates; guards this block
	checkedTrust trustState
	checkedAt    time.Time
}

func (n *Node) watchIdentity() {
	interval := part.ReloadInterval
	if n.settings.wired().SharesProcess {
		interval = time.Hour
	}
	for {
		reloaded := n.identity.Changed()
		before := versionOf(n.identity)
		n.enforcer.applyIdentity()
		select {
		case <-reloaded:
		case <-time.After(n.clock.Until(interval)):
			if _, err := n.identity.Reload(); err != nil {
				n.quiet.Warn("cannot reload the identity; keeping the current one", "identity", n.identity.Dir(), "err", err)
			}
			n.revocations.restore()
		case <-n.ctx.Done():
			return
		}
		if n.identity.Changed() != reloaded {
			n.roster.RequestRejoin() // a failed member may have been revoked
			n.leaf.NoteTrustChange()
			cert := n.identity.Certificate()
			n.log.Info(versionOf(n.identity).changeSince(before), "identity", n.identity.Dir(), "serial", cert.SerialNumber.Text(16),
				"until", cert.NotAfter.UTC().Format(time.RFC3339))
			for _, w := range n.Warnings() {
				n.log.Warn(w.String())
			}
		}
	}
}

// identityVersion is a snapshot of an identity with a charter. Comparing two snapshots shows what a reload changed.
type identityVersion struct {
	cert    *charter.NodeCert
	charter charter.Digest
	rulings uint64
}

func versionOf(id *identity.Identity) identityVersion {
	holder := friend.Of(id).Charter
	return identityVersion{holder.NodeCert(), holder.State().Digest(), holder.State().Restrictions()}
}

func (v identityVersion) changeSince(before identityVersion) string {
	switch {
	case v.charter != before.charter:
		return "applied a new charter version"
	case v.cert != before.cert:
		return "renewed this node's certificate"
	case v.rulings != before.rulings:
		return "rechecked the members' certificates after an invitation was used"
	}
	return "reloaded the identity"
}

func (e *enforcer) applyIdentity() {
	err := e.publisher.Update("renew", e.publisher.RefreshRecordLocked)
	if err != nil && e.ctx.Err() == nil {
		e.log.Error("cannot sign with the new certificate; gossip keeps the old one", "err", err)
	}
	e.checkCertificates()
	e.presence.ListAgainAfterTrustChange()
	e.home.Retire()
}

// maxCheckGap is the longest time between two full checks. Regular checks keep the members' certificates cached.
const maxCheckGap = 10 * time.Minute

// isCheckDueLocked reports whether all records and connections must be rechecked, and if so records the start of the
// check. A check is due after maxCheckGap, or if an identity change or the passage of time may have changed a
// certificate's validity. e.checking is held.
func (e *enforcer) isCheckDueLocked() bool {
	trust := trustStateOf(e.identity)
	if trust == e.checkedTrust && time.Since(e.checkedAt) < maxCheckGap {
		return false
	}
	e.checkedTrust, e.checkedAt = trust, time.Now()
	return true
}

// checkCertificates marks members with expired or revoked certificates as failed, and rechecks the liveness of
// members whose certificates are valid again. It also closes connections that are no longer authorized.
func (e *enforcer) checkCertificates() {
	e.sharing.Invalidate() // the revocation lists or the certificate register may have changed
	e.checking.Lock()
	defer e.checking.Unlock()
	if !e.isCheckDueLocked() {
		return
	}
	e.roster.Wake() // wake the member list's watchers, because the policy may have changed
	e.verifier.checkGuards()
	for _, r := range e.roster.All() {
		_, err := friend.Of(e.identity).Sealer(r.Seal) // unlike certifiedPeer, this keeps the certificate of a short seal cached
		switch {
		case r.Key == e.key && err != nil:
			e.quiet.Warn("this node's certificate is not valid, so peers reject it", "err", err)
		case r.Key == e.key || (err == nil) == (r.CertificateErr == nil):
		default:
			e.roster.Lock()
			now := e.table.Get(r.Key)
			switch {
			case now == nil || !bytes.Equal(now.Seal, r.Seal): // the record was removed, or replaced by one that Roster.ApplyLocked has checked
			case err != nil && now.Alive():
				e.roster.StoreLocked(e.roster.WithInvalidCertificate(now, err))
			case err == nil && now.CertificateErr != nil:
				e.roster.StoreLocked(now.With(roster.Failed))
				e.liveness.CheckLocked(now) // the certificate is valid again, so probe whether the node is still running
				if e.presence.IsReportedAliveLocked(now.Key) {
					// A home has already reported the node as alive and will not repeat the report, so apply it again.
					e.presence.ApplyReportLocked(e.table.Get(now.Key))
				}
			}
			e.roster.Unlock()
		}
	}
}

// revokedRetention is how long a revoked member stays in the member list.
const revokedRetention = 30 * time.Second

// unlistRevoked removes revoked members from the member list after revokedRetention. It also marks members as revoked
// if they had already failed before their revocation.
func (e *enforcer) unlistRevoked() {
	if e.identity == nil {
		return
	}
	for _, r := range e.roster.Listed() {
		due := time.Since(r.Since) >= revokedRetention
		if r.Status != roster.Failed || r.IsRevoked() && !due {
			continue
		}
		err := e.roster.CertificateError(r)
		if !errors.Is(err, identity.ErrRevoked) {
			continue
		}
		revoked := new(*r)
		if !r.IsRevoked() {
			revoked = e.roster.WithInvalidCertificate(r, err)
		}
		revoked.Since, revoked.Forgotten = r.Since, due
		e.roster.Lock()
		// If the record changed while its certificate was checked, the next call handles it.
		if e.table.Get(r.Key) == r {
			e.roster.StoreLocked(revoked)
		}
		e.roster.Unlock()
	}
}

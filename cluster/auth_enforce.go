package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
)

// This file enforces identity changes and certificate expiry on the member list and on open connections.

const reloadInterval = 10 * time.Second

func (v *verifier) watchIdentity() {
	n := v.node
	interval := reloadInterval
	if n.settings.wired().SharesProcess {
		interval = time.Hour
	}
	for {
		reloaded := n.identity.Changed()
		before := versionOf(n.identity)
		v.applyIdentity()
		select {
		case <-reloaded:
		case <-time.After(n.ticker.Until(interval)):
			if _, err := n.identity.Reload(); err != nil {
				n.quiet.Warn("cannot reload the identity; keeping the current one", "identity", n.identity.Dir(), "err", err)
			}
			n.revocations.restore()
		case <-n.ctx.Done():
			return
		}
		if n.identity.Changed() != reloaded {
			n.joiner.wakeRejoin() // a failed member may have been revoked
			n.homes.wake()        // the policy may allow different homes
			n.homes.beEager()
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

func (v *verifier) applyIdentity() {
	n := v.node
	err := n.publisher.update("renew", n.publisher.refreshRecordLocked)
	if err != nil && n.ctx.Err() == nil {
		n.log.Error("cannot sign with the new certificate; gossip keeps the old one", "err", err)
	}
	v.checkCertificates()
	n.presence.listAgainAfterNewCharter()
	n.homeServer.retireAsHome()
}

// A trustState identifies the identity's contents and a span of time in which no certificate expires. A check of a
// certificate or of the policy holds for as long as the trustState from before the check is current.
type trustState struct {
	changed <-chan struct{}
	period  uint64
}

func trustStateOf(id *identity.Identity) trustState {
	if id == nil {
		return trustState{}
	}
	return trustState{id.Changed(), friend.Of(id).Period()}
}

type verifiedPeer struct {
	peer  *identity.Peer
	trust trustState
}

// certifiedPeer returns the peer in r's certificate, which it verifies once for each trustState.
func certifiedPeer(id *identity.Identity, r *roster.Record) (*identity.Peer, error) {
	trust := trustStateOf(id)
	if v, ok := r.Verified.Load().(verifiedPeer); ok && v.trust == trust {
		return v.peer, nil
	}
	peer, err := friend.Of(id).Sealer(r.Seal)
	if err == nil {
		r.Verified.Store(verifiedPeer{peer, trust})
	}
	return peer, err
}

// permits applies a rule of the policy to r, which may be nil. It may verify a certificate, so call it without n.mu.
func (n *Node) permits(r *roster.Record, rule func(*identity.Peer) bool) bool {
	if n.identity == nil || r == nil {
		return n.identity == nil
	}
	peer, err := certifiedPeer(n.identity, r)
	return err == nil && rule(peer)
}

func certificateError(id *identity.Identity, r *roster.Record) (err error) {
	if r.Signed() {
		_, err = certifiedPeer(id, r)
	}
	return err
}

// maxCheckGap is the longest time between two full checks. Regular checks keep the members' certificates cached.
const maxCheckGap = 10 * time.Minute

// isCheckDueLocked reports whether all records and connections must be rechecked, and if so records the start of the
// check. A check is due after maxCheckGap, or if an identity change or the passage of time may have changed a
// certificate's validity. v.checking is held.
func (v *verifier) isCheckDueLocked() bool {
	trust := trustStateOf(v.node.identity)
	if trust == v.checkedTrust && time.Since(v.checkedAt) < maxCheckGap {
		return false
	}
	v.checkedTrust, v.checkedAt = trust, time.Now()
	return true
}

// checkCertificates marks members with expired or revoked certificates as failed, and rechecks the liveness of
// members whose certificates are valid again. It also closes connections that are no longer authorized.
func (v *verifier) checkCertificates() {
	n := v.node
	n.sharing.Invalidate() // the revocation lists or the certificate register may have changed
	v.checking.Lock()
	defer v.checking.Unlock()
	if !v.isCheckDueLocked() {
		return
	}
	n.view.noteChange() // wake the member list's watchers, because the policy may have changed
	v.checkGuards()
	for _, r := range n.collect(n.table.All) {
		_, err := friend.Of(n.identity).Sealer(r.Seal) // unlike certifiedPeer, this keeps the certificate of a short seal cached
		switch {
		case r.Key == n.key && err != nil:
			n.quiet.Warn("this node's certificate is not valid, so peers reject it", "err", err)
		case r.Key == n.key || (err == nil) == (r.CertificateErr == nil):
		default:
			n.mu.Lock()
			now := n.table.Get(r.Key)
			switch {
			case now == nil || !bytes.Equal(now.Seal, r.Seal): // the record was removed, or replaced by one that applyLocked has checked
			case err != nil && now.Alive():
				n.storeLocked(v.withInvalidCertificate(now, err))
			case err == nil && now.CertificateErr != nil:
				n.storeLocked(now.With(roster.Failed))
				n.liveness.startLocked(now) // the certificate is valid again, so probe whether the node is still running
				if n.presence.isReportedAliveLocked(now.Key) {
					// A home has already reported the node as alive and will not repeat the report, so apply it again.
					n.presence.applyReportLocked(n.table.Get(now.Key))
				}
			}
			n.mu.Unlock()
		}
	}
}

func (v *verifier) withInvalidCertificate(r *roster.Record, err error) *roster.Record {
	const msg = "a member's certificate is no longer valid"
	v.node.quiet.Line(msg+r.Name, slog.LevelWarn, msg, "peer", r.Name, "err", err) // rate-limited per member, so that each revocation is logged
	failed := r.With(roster.Failed)
	failed.CertificateErr = fmt.Errorf("%w: %w", ErrUnproven, err)
	return failed
}

// closer is a control connection or a relayed connection.
type closer interface{ Close() }

// guard closes conn as soon as check fails. The check runs immediately, and again after each revocation, expiry or
// policy change, until release is called. Node.mu is not held.
func (v *verifier) guard(conn closer, check func() error) (release func()) {
	v.guards.Store(conn, check)
	// Check immediately, because the identity may have changed since the caller checked conn.
	if check() != nil {
		conn.Close()
	}
	return func() { v.guards.Delete(conn) }
}

// guardControl applies guard to a control connection until its stream closes.
func (v *verifier) guardControl(conn *control.Conn, stream *mlnet.ControlStream, check func() error) {
	context.AfterFunc(stream.Context, v.guard(conn, check))
}

// checkGuard runs the check that guard registered for conn. It returns net.ErrClosed if there is none.
func (v *verifier) checkGuard(conn closer) error {
	check, guarded := v.guards.Load(conn)
	if !guarded {
		return net.ErrClosed
	}
	return check.(func() error)()
}

func (v *verifier) checkGuards() {
	for conn, check := range v.guards.Range {
		if check.(func() error)() != nil {
			conn.(closer).Close()
		}
	}
}

// mayBeHome reports whether the policy allows r to be a home. It may verify a certificate, which is slow.
func mayBeHome(id *identity.Identity, r *roster.Record) bool {
	p, err := certifiedPeer(id, r)
	return err == nil && id.MayBeHome(p)
}

// checkHome returns the peer of a control connection. It fails unless the peer's certificate is valid and the policy
// allows the peer to be a home.
func (v *verifier) checkHome(stream *mlnet.ControlStream) (*identity.Peer, error) {
	n := v.node
	home, err := n.identity.Peer(stream.TLS)
	if err == nil && !n.identity.MayBeHome(home) {
		text := fmt.Sprintf("the policy of %s does not let %s be a home", n.name, home.Name)
		err = &refusedError{wire.Refusal{Cause: wire.RefusedPermanently, Text: text}}
	}
	return home, err
}

// revokedRetention is how long a revoked member stays in the member list.
const revokedRetention = 30 * time.Second

// unlistRevoked removes revoked members from the member list after revokedRetention. It also marks members as revoked
// if they had already failed before their revocation.
func (v *verifier) unlistRevoked() {
	n := v.node
	if n.identity == nil {
		return
	}
	for _, r := range n.collect(n.table.Listed) {
		due := time.Since(r.Since) >= revokedRetention
		if r.Status != roster.Failed || isRevoked(r) && !due {
			continue
		}
		err := certificateError(v.node.identity, r)
		if !errors.Is(err, identity.ErrRevoked) {
			continue
		}
		revoked := new(*r)
		if !isRevoked(r) {
			revoked = v.withInvalidCertificate(r, err)
		}
		revoked.Since, revoked.Forgotten = r.Since, due
		n.mu.Lock()
		// If the record changed while its certificate was checked, the next call handles it.
		if n.table.Get(r.Key) == r {
			n.storeLocked(revoked)
		}
		n.mu.Unlock()
	}
}

func isRevoked(r *roster.Record) bool { return errors.Is(r.CertificateErr, identity.ErrRevoked) }

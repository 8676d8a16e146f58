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

// This file applies a change of the identity, or an expiry, to the member list and to the open connections.

// reloadInterval is how often the identity's files are read, and the clock is compared with the certificates.
const reloadInterval = 10 * time.Second

// watchIdentity reloads the identity, signs this node's record with a renewed certificate, and checks the members.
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
		case <-reloaded: // reloaded by another caller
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
			n.homes.wake()        // and the policy may allow other homes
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

// identityVersion is what changes about an identity with a charter.
type identityVersion struct {
	cert    *charter.NodeCert
	charter charter.Digest
	rulings uint64
}

func versionOf(id *identity.Identity) identityVersion {
	holder := friend.Of(id).Charter
	return identityVersion{holder.NodeCert(), holder.State().Digest(), holder.State().Rulings()}
}

// changeSince describes a change of the identity for the log.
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

// applyIdentity makes the node's record and its member list agree with the identity.
func (v *verifier) applyIdentity() {
	n := v.node
	err := n.publisher.update("renew", n.publisher.signAnewLocked)
	if err != nil && n.ctx.Err() == nil {
		n.log.Error("cannot sign with the new certificate; gossip keeps the old one", "err", err)
	}
	v.checkCertificates()
	n.presence.listAgainAfterNewCharter()
	n.homeServer.retireAsHome()
}

// certificateError returns why the certificate of a signed record is no longer valid, or nil.
func certificateError(id *identity.Identity, r *roster.Record) (err error) {
	if r.Signed() {
		_, err = id.Sealer(r.Seal)
	}
	return err
}

// fullCheck describes a check of all records and connections.
type fullCheck struct {
	identity <-chan struct{} // Identity.Changed when it began
	period   uint64
	at       time.Time
}

// maxCheckGap is the longest time between two full checks, which also keep the members' certificates in the cache.
const maxCheckGap = 10 * time.Minute

// isCheckDueLocked reports whether the identity or the clock may have changed a verdict since the last full check. Records and
// connections that have arrived since were checked then. v.checking is held.
func (v *verifier) isCheckDueLocked() bool {
	id := v.node.identity
	last, now := v.lastCheck, fullCheck{id.Changed(), friend.Of(id).Period(), time.Now()}
	if now.identity == last.identity && now.period == last.period && time.Since(last.at) < maxCheckGap {
		return false
	}
	v.lastCheck = now
	return true
}

// checkCertificates fails the members whose certificates have expired or were revoked, and reverses that if they are
// valid again.
func (v *verifier) checkCertificates() {
	n := v.node
	n.sharing.Review() // the revocation lists or the register may have changed
	v.checking.Lock()
	defer v.checking.Unlock()
	if !v.isCheckDueLocked() {
		return
	}
	n.view.noteChange() // the policy may have changed
	v.checkGuards()
	for _, r := range n.collect(n.table.All) {
		err := certificateError(v.node.identity, r)
		switch {
		case r.Key == n.key && err != nil:
			n.quiet.Warn("this node's certificate is not valid, so peers reject it", "err", err)
		case r.Key == n.key || (err == nil) == (r.CertificateErr == nil):
			// The record agrees with the certificate already.
		default:
			n.mu.Lock()
			now := n.table.Get(r.Key)
			switch {
			case now == nil || !bytes.Equal(now.Seal, r.Seal): // applyLocked has checked the newer record
			case err != nil && now.Alive():
				n.storeLocked(v.withInvalidCertificate(now, err))
			case err == nil && now.CertificateErr != nil:
				n.storeLocked(now.With(roster.Failed))
				n.liveness.startLocked(now) // valid again, and perhaps still running
				if n.presence.hasVoucherLocked(now.Key) {
					// The home's word has stood all the time, so the home will not repeat it.
					n.presence.vouchLocked(n.table.Get(now.Key))
				}
			}
			n.mu.Unlock()
		}
	}
}

// withInvalidCertificate logs that the certificate of r is no longer valid, and returns its record as failed.
func (v *verifier) withInvalidCertificate(r *roster.Record, err error) *roster.Record {
	const msg = "a member's certificate is no longer valid"
	v.node.quiet.Line(msg+r.Name, slog.LevelWarn, msg, "peer", r.Name, "err", err) // one line each, if many were revoked
	failed := r.With(roster.Failed)
	failed.CertificateErr = fmt.Errorf("%w: %w", ErrUnproven, err)
	return failed
}

// closer is a control connection or a splice.
type closer interface{ Close() }

// guard closes conn when check fails: after a revocation, an expiry or a change of the policy. It does so until
// release is called. Node.mu is not held.
func (v *verifier) guard(conn closer, check func() error) (release func()) {
	v.guards.Store(conn, check)
	if check() != nil { // the identity has changed since the caller's own check
		conn.Close()
	}
	return func() { v.guards.Delete(conn) }
}

// guardControl is guard for as long as the stream of a control connection lasts.
func (v *verifier) guardControl(conn *control.Conn, stream *mlnet.ControlStream, check func() error) {
	context.AfterFunc(stream.Context, v.guard(conn, check))
}

// checkGuard runs the check of one connection, and fails if the connection has none.
func (v *verifier) checkGuard(conn closer) error {
	check, guarded := v.guards.Load(conn)
	if !guarded {
		return net.ErrClosed
	}
	return check.(func() error)()
}

// checkGuards follows a reload of the identity.
func (v *verifier) checkGuards() {
	for conn, check := range v.guards.Range {
		if check.(func() error)() != nil {
			conn.(closer).Close()
		}
	}
}

// mayBeHome may verify a certificate, so Node.mu is not held.
func mayBeHome(id *identity.Identity, r *roster.Record) bool {
	p, err := id.Sealer(r.Seal)
	return err == nil && id.MayBeHome(p)
}

// checkHome returns the node at the end of a control connection, if its certificate is valid and may be that of a home.
func (v *verifier) checkHome(stream *mlnet.ControlStream) (*identity.Peer, error) {
	n := v.node
	home, err := n.identity.Peer(stream.TLS)
	if err == nil && !n.identity.MayBeHome(home) {
		text := fmt.Sprintf("the policy of %s does not let %s be a home", n.name, home.Name)
		err = &refusedError{wire.Refusal{Cause: wire.RefusedForGood, Text: text}}
	}
	return home, err
}

// Handshakes keep a node with an invalid certificate out of all streams. The code below keeps it out of the packets, which
// have no handshake, and takes a revoked one off the member list.

// revokedRetention is how long a revoked member is listed as failed.
const revokedRetention = 30 * time.Second

// unlistRevoked forgets the revoked members in time. It also marks those that had failed before their revocation.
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
		// The record may have changed while its certificate was checked. The next round sees the new one.
		if n.table.Get(r.Key) == r {
			n.storeLocked(revoked)
		}
		n.mu.Unlock()
	}
}

func isRevoked(r *roster.Record) bool { return errors.Is(r.CertificateErr, identity.ErrRevoked) }

package sp

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"time"

	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

var errAged = errors.New("retired to renew its certificates")

// minRenewInterval is the minimum lifetime of a connection before it is renewed.
const minRenewInterval = time.Second

// renewal returns when the dialer should start replacing a new connection, and until when it may wait for the
// replacement. A connection closes when the first of its two certificates expires, unless an issuer has renewed that
// certificate. Renewal starts after about half of the remaining time, with jitter so that a whole cluster does not
// renew simultaneously.
func renewal(own, peer *x509.Certificate) (from, until time.Time) {
	left := min(time.Until(own.NotAfter), time.Until(peer.NotAfter))
	wait := max(left/2, minRenewInterval)
	return time.Now().Add(wait - rand.N(wait/4)), time.Now().Add(left - left/8)
}

func (d *dialing) awaitRenewal(l *link) bool {
	if l.predecessor != nil { // wait until the connection that l replaced has closed, so that renewals do not overlap
		select {
		case <-l.predecessor:
		case <-l.ctx.Done():
		}
	}
	var renew time.Time
	if d.s.role.beforeRetire != nil { // renew only if the role can finish its work on the old connection
		renew = l.pipe.peer.renew
	}
	select {
	case <-queue.At(renew):
	case <-l.ctx.Done():
	}
	return l.ctx.Err() == nil && d.ctx.Err() == nil
}

// dialSuccessor dials the connection that replaces l, which stays in use until then.
//
// It returns nil if l has closed, or must be closed before a replacement is dialed. The latter applies after
// errNoSuccession, and shortly before the certificates expire, because l may hold the listener's last slot.
func (d *dialing) dialSuccessor(l *link) *link {
	ctx, cancel := context.WithDeadline(d.ctx, l.pipe.peer.renewBy)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	set := d.s.settings(d.cfg)
	if set.info == wire.Pull {
		set.offerSuccession()
		set.succeeds = l.pipe.peer.id()
	}
	for retry := redial; ; retry.Sleep(ctx) {
		next, err := d.connect(ctx, set)
		if err == nil || err == errNoSuccession || ctx.Err() != nil {
			return next
		}
		d.s.stats.dialFailures.Add(1)
		d.s.log.Warn("sp: cannot renew a connection, the old one stays in use", "addr", d.url, "node", d.node, "err", err, "retry_within", retry.Delay())
	}
}

// succession is the ALPN protocol with which a Puller renews a connection. The Puller sends the ID of the old
// connection before its SP header, and the Pusher switches from that connection to the new one. A listener without
// this protocol would spread its messages over both connections, which would break their order.
const succession = "parley-succession"

var errNoSuccession = errors.New("the listener cannot switch connections")

const connectionIDSize = 16

// id returns a secret ID that only the two ends of the connection know, or nil without TLS.
func (p *peerInfo) id() (id []byte) {
	if p.tls != nil {
		id, _ = p.tls.ExportKeyingMaterial("EXPERIMENTAL "+succession, nil, connectionIDSize)
	}
	return id
}

// offerSuccession adds the succession protocol to set.TLS, unless the application has configured its own ALPN
// protocols.
func (set *settings) offerSuccession() {
	if len(set.TLS.NextProtos) == 0 {
		set.TLS = set.TLS.Clone()
		set.TLS.NextProtos = []string{succession}
	}
}

// namePredecessor exchanges the ID of the replaced connection after the TLS handshake. On a listener, it returns the
// ID that the dialer sent, if any.
func (set *settings) namePredecessor(conn net.Conn, protocol string, dialed bool) (id []byte, err error) {
	switch {
	case protocol == succession && dialed:
		_, err = conn.Write(set.succeeds)
	case protocol == succession:
		id = make([]byte, connectionIDSize)
		_, err = io.ReadFull(conn, id)
	case set.succeeds != nil:
		err = errNoSuccession
	}
	return id, wire.HandshakeError(err)
}

// predecessorOfLocked returns the connection that l replaces, or nil. The caller holds mu.
func (s *Socket) predecessorOfLocked(l *link) *link {
	if l.from != nil {
		return l.from.link
	}
	if peer := &l.pipe.peer; peer.succeeds != nil {
		for _, old := range s.snapshot() {
			if old.pipe.peer.node == peer.node && bytes.Equal(old.pipe.peer.id(), peer.succeeds) {
				return old
			}
		}
	}
	return nil
}

// queueBehind makes a Pusher's new connection l accept messages immediately, but write them only once the old
// connection has closed. The peer has handled the earlier messages by then, so the order is preserved.
func (p *Pusher) queueBehind(old, l *link) {
	l.out.Suspend()
	p.wg.Go(func() {
		if l.from == nil { // for dialed connections, keepRenewed closes the old one
			p.rotation.remove(old.member)
			old.finishWriting(old.ctx)
		}
		<-old.done
		l.out.Resume()
	})
}

// closeSuccessor aborts the connection that is queued behind l, if any, and waits until its messages are requeued.
// The unwritten messages of l can then be requeued ahead of them.
func (l *link) closeSuccessor() {
	if next := l.successor.Load(); next != nil {
		next.pipe.abort(l.pipe.closeCause())
		<-next.done
	}
}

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

// errAged ends a connection that was retired before one of its certificates expires.
var errAged = errors.New("retired to renew its certificates")

// minRenewInterval is the shortest life of a connection before it is renewed.
const minRenewInterval = time.Second

// renewal returns when the dialer should replace a connection made now, and until when it may
// wait for the successor. A connection ends with the first of its two certificates, unless an issuer has renewed that.
// Renewal begins when about half of that time is over, with jitter so that a cluster does not renew at once.
func renewal(own, peer *x509.Certificate) (from, until time.Time) {
	left := min(time.Until(own.NotAfter), time.Until(peer.NotAfter))
	wait := max(left/2, minRenewInterval)
	return time.Now().Add(wait - rand.N(wait/4)), time.Now().Add(left - left/8)
}

// awaitRenewal waits until l is due for renewal, and returns false when l ends first.
func (d *dialing) awaitRenewal(l *link) bool {
	if l.predecessor != nil { // one renewal at a time
		select {
		case <-l.predecessor:
		case <-l.ctx.Done():
		}
	}
	var renew time.Time
	if d.s.role.beforeRetire != nil { // other roles cannot finish their work on a connection
		renew = l.pipe.peer.renew
	}
	select {
	case <-queue.At(renew):
	case <-l.ctx.Done():
	}
	return l.ctx.Err() == nil && d.ctx.Err() == nil
}

// dialSuccessor makes the connection that replaces l, which stays in use meanwhile.
//
// It returns nil when l has ended or has to be retired first: with errNoSuccession, or shortly
// before the certificates expire, because l may hold the listener's last slot.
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

// succession is the ALPN protocol with which a Puller renews a connection. Before its SP header
// it sends the id of the old connection, and the Pusher switches from that to the new one.
// Any other listener would spread its messages over both, and their order would be lost.
const succession = "parley-succession"

var errNoSuccession = errors.New("the listener cannot switch connections")

const connectionIDSize = 16

// id returns a secret that only the two ends of the connection know, or nil.
func (p *peerInfo) id() (id []byte) {
	if p.tls != nil {
		id, _ = p.tls.ExportKeyingMaterial("EXPERIMENTAL "+succession, nil, connectionIDSize)
	}
	return id
}

// offerSuccession adds the protocol to set.TLS, unless the program has protocols of its own.
func (set *settings) offerSuccession() {
	if len(set.TLS.NextProtos) == 0 {
		set.TLS = set.TLS.Clone()
		set.TLS.NextProtos = []string{succession}
	}
}

// namePredecessor is the step of a handshake after TLS. For a listener it returns the id that
// the dialer sent, if any.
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

// queueBehind lets a Pusher's new connection l accept messages at once, and write them when
// old has ended. The peer has handled old's messages by then, so none is overtaken.
func (p *Pusher) queueBehind(old, l *link) {
	l.out.Suspend()
	p.wg.Go(func() {
		if l.from == nil { // no dialing retires it
			p.rotation.remove(old.member)
			old.finishWriting(old.ctx)
		}
		<-old.done
		l.out.Resume()
	})
}

// closeSuccessor ends the connection that queues behind l, if there is one, and waits until
// its messages are requeued. The messages that l did not write can then go before them.
func (l *link) closeSuccessor() {
	if next := l.successor.Load(); next != nil {
		next.pipe.abort(l.pipe.closeCause())
		<-next.done
	}
}

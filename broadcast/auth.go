package broadcast

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// mayAccept reports whether the sender of a reliable broadcast may use topic. It counts and logs a rejection. ctx
// must be the context passed to the Reserve handler.
func (b *Broadcaster) mayAccept(ctx context.Context, from, topic string) bool {
	if (access.Receiver{Identity: b.identity}).Allows(ctx, "broadcast", topic) {
		return true
	}
	b.forbidden(from, topic)
	return false
}

const purpose = "broadcast"

// A signedEnvelope is an envelope that other nodes may have forwarded. In a secured cluster, it carries its sender's
// signature.
type signedEnvelope struct {
	env  wirefmt.Envelope
	text []byte // the encoding of env
	seal []byte
	peer *identity.Peer // the authenticated sender, set by verify; nil in an unsecured cluster
}

// parseSigned decodes a signedEnvelope whose body has at most maxBody bytes. sealed specifies whether it carries a
// signature.
func parseSigned(payload []byte, sealed bool, maxBody int) (l signedEnvelope, err error) {
	l.text = payload
	if sealed {
		if l.seal, l.text, err = wirefmt.ParseSealed(payload); err != nil {
			return l, err
		}
	}
	l.env, err = wirefmt.ParseEnvelope(l.text, maxBody)
	return l, err
}

// sign signs an envelope for forwarding. If to is given, the signature covers the recipient, so no other node accepts
// it.
func (b *Broadcaster) sign(text []byte, to ...[]byte) ([]byte, error) {
	if b.identity == nil {
		return text, nil
	}
	seal, err := b.identity.Seal(purpose, append([][]byte{text}, to...)...)
	if err != nil {
		return nil, err
	}
	return wirefmt.AppendSealed(make([]byte, 0, wirefmt.SealedOverhead+len(seal)+len(text)), seal, text), nil
}

// verify checks the signature of l. If the signature covers a recipient, pass its name as to.
func (b *Broadcaster) verify(l *signedEnvelope, to ...[]byte) error {
	if b.identity == nil {
		return nil
	}
	p, err := b.identity.Open(l.seal, purpose, append([][]byte{l.text}, to...)...)
	if err == nil && p.Name != l.env.From {
		err = fmt.Errorf("%s signed a message that claims to be from %s", p.Name, l.env.From)
	}
	if err != nil {
		b.count(&b.stats.Unproven, 1)
		return err
	}
	l.peer = p
	return nil
}

// maxSkew is how far a sender's clock may be behind a receiver's without its gossip being rejected as too old.
const maxSkew = 5 * time.Minute

// replayTime is the age at which a best-effort message is rejected.
const replayTime = retention + maxSkew

// verifyGossip checks the signature, unless the connection has authenticated the sender. It also rejects old messages,
// which could be replays.
func (b *Broadcaster) verifyGossip(l *signedEnvelope, now time.Time) error {
	if l.peer == nil {
		if err := b.verify(l); err != nil {
			return err
		}
	}
	if age := now.Sub(sentAt(l.env.ID)); b.identity != nil && age > replayTime {
		b.sendClockNotice(l.env.From)
		b.count(&b.stats.Old, 1)
		return fmt.Errorf("sent %v ago by the local clock: the message is a replay, or a clock is wrong", age.Round(time.Second))
	}
	return nil
}

// sentAt returns when a message was sent, by its sender's clock; see nextID.
func sentAt(id codec.ID) time.Time { return time.Unix(0, int64(id.Seq())) }

// connectedPeer returns the authenticated sender of the call whose context is ctx, or nil.
func (b *Broadcaster) connectedPeer(ctx context.Context) *identity.Peer {
	if b.identity == nil {
		return nil
	}
	peer, err := friend.Of(b.identity).Known(access.PeerOf(ctx))
	if err != nil {
		return nil
	}
	return peer
}

func (b *Broadcaster) mayDeliver(l *signedEnvelope) bool {
	if b.identity == nil || b.identity.Allows(l.peer, "broadcast", l.env.Topic) {
		return true
	}
	b.forbidden(l.env.From, l.env.Topic)
	return false
}

func (b *Broadcaster) forbidden(from, topic string) {
	b.count(&b.stats.Forbidden, 1)
	if b.mail != nil {
		b.mail.NoteForbidden(from, "broadcast", topic)
	}
	b.log.Warn("broadcast rejected by the policy", slog.String("peer", from), slog.String("topic", topic))
}

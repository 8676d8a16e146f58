package mlnet

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	maxDatagram = 64 << 10
	maxSenders  = 256 // far more than the members that a node hears from within one suspicion timeout
)

var (
	ErrThirdParty = errors.New("a probe asks for a reply to this address, which is neither its source nor a member")

	// ErrNoMember is routine, because members learn of joins and departures at different times.
	ErrNoMember = errors.New("an indirect probe targets an instance that is not a member")
)

// readPackets passes each packet to memberlist in a right-sized slice, since memberlist may queue thousands.
func (t *Transport) readPackets() {
	buf := make([]byte, maxDatagram)
	retry := await.Backoff{Min: time.Millisecond, Max: time.Second}
	for {
		size, from, err := t.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			if !retry.Sleep(t.ctx) {
				return
			}
			continue // some systems report here that an earlier packet was refused
		}
		retry.Reset()
		if size == 0 || t.Hidden.Load() || t.Leaf.Load() {
			continue
		}
		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
		packet, err := t.openPacket(buf[:size], from)
		if err == nil {
			err = wire.CheckPacket(packet)
		}
		if err != nil {
			t.OnReject(net.UDPAddrFromAddrPort(from), err)
			continue
		}
		t.LastReceived.Store(time.Now().Unix())
		t.senders.Put(from, time.Now(), maxSenders)
		if p := t.distances.noteReceived(packet, from); p != nil && t.OnLateAck != nil && time.Since(p.sent) > t.AckTimeout {
			t.OnLateAck(p.key, time.Since(p.sent), wire.AckPayload(packet))
		}
		t.padded.noteReceived(packet, from)
		t.receipts.Load().noteReceived(packet)
		packet = t.echoes.strip(packet, time.Now())
		if packet == nil {
			continue
		}
		t.sources.Store(&[2]netip.AddrPort{t.sources.Load()[1], from}) // for checkProbe
		t.deliver(packet, from)
	}
}

func (t *Transport) LastPacket(addr netip.AddrPort) time.Time {
	last, _ := t.senders.Get(addr, maxSenders)
	return last
}

// Inject passes a message to memberlist as if it had arrived from the network.
func (t *Transport) Inject(message []byte) { t.deliver(wire.Labeled(t.Label, message), t.Bound) }

func (t *Transport) deliver(packet []byte, from netip.AddrPort) {
	select {
	case t.packets <- &memberlist.Packet{Buf: packet, From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}:
		t.noteMemberGossip(packet)
	case <-t.ctx.Done():
	}
}

func (t *Transport) WriteTo(packet []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(packet, memberlist.Address{Addr: addr})
}

func (t *Transport) WriteToAddress(packet []byte, a memberlist.Address) (time.Time, error) {
	if a.Addr == (captureAddr{}).String() {
		// Intercept the ping from TakeBroadcasts.
		return time.Now(), capturedPacket(packet)
	}
	if t.Leaf.Load() {
		return time.Now(), ErrLeaf
	}
	to, err := netip.ParseAddrPort(t.Locate(a.Name, a.Addr))
	if err != nil {
		return time.Now(), err
	}
	if err := t.checkProbe(packet, a.Name, to); err != nil {
		// Let memberlist treat this as a lost packet rather than an error.
		t.OnReject(net.UDPAddrFromAddrPort(to), err)
		return time.Now(), nil
	}
	packet = t.Audience(a.Name, to).filter(packet)
	if packet == nil {
		return time.Now(), nil
	}
	t.noteMemberGossip(packet)
	t.echoes.note(packet, time.Now())
	t.distances.noteSent(packet, a.Name, to)
	err = t.writePacket(packet, a.Name, to)
	if t.skipsProbe(packet) {
		err = errOverloaded
	}
	return time.Now(), err
}

// checkProbe allows probes and their replies to be sent only to members and to the source of the probe.
//
// A probe specifies a reply address, or another node to probe. memberlist fills those packets with gossip, so a
// forged probe could otherwise amplify traffic toward a third party.
func (t *Transport) checkProbe(packet []byte, key string, to netip.AddrPort) (err error) {
	for m := range wire.Messages(packet) {
		switch m[0] {
		case wire.KindAck:
			err = ErrThirdParty
		case wire.KindPing, wire.KindNack:
			err = ErrNoMember
		}
	}
	if err == nil || slices.Contains(t.sources.Load()[:], to) || t.IsMember(key, to) {
		return nil
	}
	return err
}

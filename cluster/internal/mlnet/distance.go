package mlnet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// memberlist has one timeout for all probes, and forgets a probe when that has passed. On a far link, or one whose
// buffers a transfer has filled, every ack then comes too late. So the Transport times the probes itself, late ones
// too, and gives each instance the time that its round trip needs. A near instance gets no more than before.

const (
	// maxRoundTrip bounds what is believed, since a process that was stopped also answers late.
	maxRoundTrip = 5 * time.Second

	// forgetTrip is the age at which a round trip is dropped. Even in a large cluster each member is probed by then.
	forgetTrip = time.Hour

	// queueTime is by how much a round trip exceeds the shortest one on a full link.
	queueTime = 50 * time.Millisecond

	// congestedExchangeGap is the least time before a routine state exchange over a full link. At the usual five
	// seconds their TLS handshakes would take a tenth of 200 kbit/s.
	congestedExchangeGap = 30 * time.Second

	// handshakeTrips is the round trips of an inbound handshake on a full link: one for TLS, and three and six
	// for TCP to repeat a lost segment twice.
	handshakeTrips = 10
)

// distances are the round trips to instances.
type distances struct {
	mu     sync.Mutex
	probes [256]*probe // the latest, each at its number modulo the length
	byKey  map[string]*distance
	pruned time.Time

	exchanged time.Time // when states were last exchanged over a full link
}

// probe is a ping that this node has sent as a packet.
type probe struct {
	number uint32
	key    string
	to     netip.AddrPort
	sent   time.Time
	acked  chan struct{} // closed by its ack
}

// distance is what is known about the way to one instance.
type distance struct {
	latest     *probe        // that was sent
	roundTrip  time.Duration // 0: unknown
	unanswered int           // probes since the latest ack
	shortest   time.Duration
	measured   time.Time // when the probe was sent that took roundTrip
	congested  time.Time // when a probe last met a queue
	exchanged  time.Time // when states were last exchanged with it
}

// noteSent records the probe that an outgoing packet begins with, if any.
func (d *distances) noteSent(packet []byte, key string, to netip.AddrPort) {
	number, ok := wire.ProbeNumber(packet, wire.KindPing)
	if !ok {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	p := &probe{number: number, key: key, to: to, sent: time.Now(), acked: make(chan struct{})}
	d.probes[number%uint32(len(d.probes))] = p
	if time.Since(d.pruned) > time.Minute {
		d.pruned = p.sent
		maps.DeleteFunc(d.byKey, func(_ string, old *distance) bool { return time.Since(old.latest.sent) > forgetTrip })
	}
	if d.byKey[key] == nil {
		d.byKey[key] = new(distance)
	}
	d.byKey[key].latest = p
	d.byKey[key].unanswered++
}

// noteReceived returns the probe that an incoming packet acknowledges, or nil. An ack that another member passes on
// does not count: it says nothing about the direct way.
func (d *distances) noteReceived(packet []byte, from netip.AddrPort) *probe {
	number, ok := wire.ProbeNumber(packet, wire.KindAck)
	if !ok {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	slot := &d.probes[number%uint32(len(d.probes))]
	p := *slot
	if p == nil || p.number != number || p.to != from {
		// A duplicate, the ack of a forgotten probe, or one that another member has passed on.
		return nil
	}
	*slot = nil
	close(p.acked)
	// The late ack of an older probe must not replace a newer measurement.
	if link := d.byKey[p.key]; link != nil && !p.sent.Before(link.measured) {
		link.roundTrip, link.measured = min(time.Since(p.sent), maxRoundTrip), p.sent
		link.unanswered = 0
		link.shortest = min(cmp.Or(link.shortest, link.roundTrip), link.roundTrip)
		if link.roundTrip > link.shortest+queueTime {
			link.congested = p.sent
		}
	}
	return p
}

// LosesPackets reports whether several probes in a row have got no direct ack from the instance key.
func (t *Transport) LosesPackets(key string) bool {
	const several = 3
	t.distances.mu.Lock()
	defer t.distances.mu.Unlock()
	link := t.distances.byKey[key]
	return link != nil && link.unanswered >= several
}

// ErrLinkFull is why a routine state exchange is left out. Those that repair a difference are not.
var ErrLinkFull = errors.New("skipped because the link is saturated")

// isCongested reports whether a probe has met a queue lately. TCP empties a small buffer again and again, so a single
// quick probe does not mean that the link is free.
func (link *distance) isCongested() bool { return time.Since(link.congested) < congestedExchangeGap/3 }

// allowExchange reports whether memberlist may begin a routine state exchange with an instance.
//
// The full link is usually the same for all instances behind it, so they share one gap. Exchanges over free links
// do not count, or two sites would never exchange with each other.
func (d *distances) allowExchange(key string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	link := d.byKey[key]
	if link == nil {
		return true
	}
	if link.isCongested() && min(time.Since(link.exchanged), time.Since(d.exchanged)) < congestedExchangeGap {
		return false
	}
	d.noteExchangeLocked(link)
	return true
}

// noteExchangeLocked records a state exchange. d.mu is held.
func (d *distances) noteExchangeLocked(link *distance) {
	link.exchanged = time.Now()
	if link.isCongested() {
		d.exchanged = link.exchanged
	}
}

// NoteExchange records that the state of the instance key has arrived. An exchange serves both nodes, whichever began it.
func (t *Transport) NoteExchange(key string) {
	d := &t.distances
	d.mu.Lock()
	defer d.mu.Unlock()
	if link := d.byKey[key]; link != nil {
		d.noteExchangeLocked(link)
	}
}

func (d *distances) get(key string) distance {
	d.mu.Lock()
	defer d.mu.Unlock()
	if link := d.byKey[key]; link != nil {
		return *link
	}
	return distance{}
}

// roundTripAt returns the latest round trip to any instance on a host, or 0.
func (d *distances) roundTripAt(host netip.Addr) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	var latest distance
	for _, link := range d.byKey {
		if link.latest.to.Addr() == host && link.measured.After(latest.measured) {
			latest = *link
		}
	}
	return latest.roundTrip
}

// withinHandshakeTime returns the context for the handshake of an inbound stream. Only a host that has answered
// probes gets more than HandshakeTime, so a stranger cannot earn any by being slow.
//
// The round trip is read when HandshakeTime is up, since the link may have filled after the stream was accepted.
func (t *Transport) withinHandshakeTime(peer net.Addr) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(t.ctx)
	timer := time.AfterFunc(HandshakeTime, func() {
		defer cancel()
		if tcp, ok := peer.(*net.TCPAddr); ok {
			await.Sleep(ctx, handshakeTrips*t.distances.roundTripAt(tcp.AddrPort().Addr().Unmap()))
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel()
	}
}

// RoundTrip returns the latest round trip of a probe to the instance key, and when that probe was sent; or zeros.
func (t *Transport) RoundTrip(key string) (time.Duration, time.Time) {
	link := t.distances.get(key)
	return link.roundTrip, link.measured
}

// awaitLateAck waits for the ack of the latest probe to a far instance. It then returns a connection that tells
// memberlist of the ack, or else nil. That saves a TLS handshake for each probe, which a thin link would feel.
func (t *Transport) awaitLateAck(key string) net.Conn {
	link := t.distances.get(key)
	if link.roundTrip < t.AckTimeout/2 {
		// The instance is near or unmeasured, so its ack is probably lost and not late.
		return nil
	}
	timeout := time.NewTimer(time.Until(link.latest.sent.Add(link.roundTrip * 3 / 2)))
	defer timeout.Stop()
	select {
	case <-link.latest.acked:
		return new(ackConn)
	case <-timeout.C:
	case <-t.ctx.Done():
	}
	return nil
}

// ackConn acknowledges memberlist's probe in the name of an instance whose ack has arrived as a packet.
type ackConn struct {
	net.Conn // nil: memberlist calls no other method for a probe that succeeds
	ack      bytes.Reader
}

// Write takes the number from the probe, since the packet may have answered one that was made for another member.
func (c *ackConn) Write(b []byte) (int, error) {
	if number, ok := wire.ProbeNumber(b, wire.KindPing); ok {
		c.ack.Reset(wire.Message(wire.KindAck, "SeqNo", number))
	}
	return len(b), nil
}

func (c *ackConn) Read(b []byte) (int, error) { return c.ack.Read(b) }
func (*ackConn) SetDeadline(time.Time) error  { return nil }
func (*ackConn) RemoteAddr() net.Addr         { return &net.TCPAddr{} }
func (*ackConn) Close() error                 { return nil }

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

// memberlist uses one timeout for all probes, and ignores acks that arrive after it. On a high-latency or congested
// link, every ack is too late. The Transport therefore measures round trips itself, including late acks, and extends
// the probe timeout of each distant peer to match.

const (
	// maxRoundTrip caps measured round-trip times, since a suspended process also responds late.
	maxRoundTrip = 5 * time.Second

	// forgetTrip is the age at which a measurement is dropped. Even in a large cluster, each member is probed within
	// that time.
	forgetTrip = time.Hour

	// A link counts as congested if a round trip exceeds the shortest one by more than queueTime.
	queueTime = 50 * time.Millisecond

	// congestedExchangeGap is the minimum interval between periodic state exchanges over a congested link. At the
	// usual five seconds, their TLS handshakes would use a tenth of a 200 kbit/s link.
	congestedExchangeGap = 30 * time.Second

	// handshakeTrips is the number of round trips allowed for an inbound handshake on a congested link: one for TLS,
	// plus three and six for two TCP retransmissions.
	handshakeTrips = 10
)

type distances struct {
	mu     sync.Mutex
	probes [256]*probe // recent probes, indexed by sequence number modulo the length
	byKey  map[string]*distance
	pruned time.Time

	exchanged time.Time // time of the last state exchange over a congested link
}

// probe is a UDP ping that this node has sent.
type probe struct {
	number uint32
	key    string
	to     netip.AddrPort
	sent   time.Time
	acked  chan struct{} // closed when the ack arrives
}

type distance struct {
	latest     *probe        // the most recently sent probe
	roundTrip  time.Duration // 0 if unknown
	unanswered int           // probes since the latest ack
	shortest   time.Duration
	measured   time.Time // send time of the probe that measured roundTrip
	congested  time.Time // when a probe last showed congestion
	exchanged  time.Time // time of the last state exchange with the instance
}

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

// noteReceived returns the probe that an incoming packet acknowledges, or nil. Acks forwarded by another member are
// ignored, because they say nothing about the direct route.
func (d *distances) noteReceived(packet []byte, from netip.AddrPort) *probe {
	number, ok := wire.ProbeNumber(packet, wire.KindAck)
	if !ok {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	slot := &d.probes[number%uint32(len(d.probes))]
	p := *slot
	// Ignore an ack that is a duplicate, is for a forgotten probe, or was forwarded by another member.
	if p == nil || p.number != number || p.to != from {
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

func (t *Transport) LosesPackets(key string) bool {
	const several = 3
	t.distances.mu.Lock()
	defer t.distances.mu.Unlock()
	link := t.distances.byKey[key]
	return link != nil && link.unanswered >= several
}

// ErrLinkFull is returned for a periodic state exchange that is skipped because of congestion. Repair exchanges are
// never skipped.
var ErrLinkFull = errors.New("skipped because the link is saturated")

// isCongested reports whether any recent probe showed congestion. TCP drains a small buffer repeatedly, so a single
// fast probe does not mean that the link is clear.
func (link *distance) isCongested() bool { return time.Since(link.congested) < congestedExchangeGap/3 }

// allowExchange reports whether memberlist may start a periodic state exchange with an instance.
//
// Congested instances are usually behind the same link, so together they get one exchange per congestedExchangeGap.
// Exchanges over other links do not count toward that limit. If they did, two sites would never exchange state with
// each other.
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

// noteExchangeLocked requires d.mu.
func (d *distances) noteExchangeLocked(link *distance) {
	link.exchanged = time.Now()
	if link.isCongested() {
		d.exchanged = link.exchanged
	}
}

// NoteExchange records that an instance's state has arrived. An exchange counts for both nodes, whichever started it.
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

// withinHandshakeTime returns the context for an inbound handshake. Only a host that has answered probes gets more
// than HandshakeTime, so an unknown peer cannot gain time by being slow.
//
// The round-trip time is read when HandshakeTime expires, since the link may have become congested after the stream
// was accepted.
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

// RoundTrip returns the round-trip time and send time of the latest probe that an instance answered, or zero values.
func (t *Transport) RoundTrip(key string) (time.Duration, time.Time) {
	link := t.distances.get(key)
	return link.roundTrip, link.measured
}

// awaitLateAck waits for the ack of the latest UDP probe to a distant instance, so that memberlist's fallback TCP probe
// needs no TLS handshake over a slow link. If the ack arrives, it returns a fake connection that answers the TCP probe.
// Otherwise it returns nil.
func (t *Transport) awaitLateAck(key string) net.Conn {
	link := t.distances.get(key)
	if link.roundTrip < t.AckTimeout/2 {
		// The instance is nearby or unmeasured, so its ack is probably lost rather than late.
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

// ackConn acknowledges memberlist's TCP probe on behalf of an instance whose UDP ack has arrived.
type ackConn struct {
	net.Conn // nil, because memberlist calls no other methods for a successful probe
	ack      bytes.Reader
}

// Write prepares an ack with the TCP probe's sequence number. The UDP ack cannot be reused, because it may have
// answered a probe made on behalf of another member.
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

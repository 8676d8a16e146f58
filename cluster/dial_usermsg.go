package cluster

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file sends user messages, which are Parley's own messages that memberlist delivers.

// SendPacket sends a user message in a single best-effort packet, without blocking.
func (d *dialer) SendPacket(r *roster.Record, msg []byte) error {
	if r.Leaf || d.roster.IsLeaf() {
		return d.sendByHome(r, msg)
	}
	to := &memberlist.Node{Name: r.Key, Addr: r.Addr.Addr().AsSlice(), Port: r.Addr.Port()}
	return d.ml.SendBestEffort(to, msg)
}

// RoundTrip returns the round-trip time of a packet to r, which may be nil, or on a leaf to its home. It is 0 if unknown.
func (d *dialer) RoundTrip(r *roster.Record) (roundTrip time.Duration) {
	if d.roster.IsLeaf() {
		return d.conns.RoundTrip()
	}
	if r != nil && r.Key != d.key {
		roundTrip, _ = d.transport.RoundTrip(r.Key)
	}
	return roundTrip
}

func (d *dialer) ReserveMemory(ctx context.Context, to *roster.Record, bytes int) bool {
	return d.transport.Answers.Acquire(ctx, net.TCPAddrFromAddrPort(to.Addr), bytes)
}

// These rates limit the streams that sendWithFallback opens: per message kind and peer, and in total.
var (
	fallbackRate      = pace.Rate{Every: 3 * time.Second, Burst: 3}
	totalFallbackRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 32}
)

// sendWithFallback is like SendPacket, for messages that nothing else retransmits. It falls back to a rate-limited
// stream if packets cannot reach r, for example because r is behind a relay. No lock is held.
func (d *dialer) sendWithFallback(r *roster.Record, msg []byte) error {
	err := d.SendPacket(r, msg)
	isLost := err != nil
	if !r.Leaf && !d.roster.IsLeaf() {
		// A lost UDP packet causes no error, so assume loss if r does not answer UDP probes or the latest connection to
		// r was relayed.
		isLost = d.transport.LosesPackets(r.Key) || d.Route(r.Name).Kind == underlay.RouteRelayed
	}
	if !isLost || !d.limiter.Allow(fmt.Sprint("stand-in ", msg[1], r.Key), fallbackRate) || !d.limiter.Allow("stand-ins", totalFallbackRate) {
		return err
	}
	d.spawn(func() {
		ctx, cancel := context.WithTimeout(d.ctx, d.settings.profile.dial)
		defer cancel()
		_ = d.SendStream(ctx, r, msg) // best effort, like a packet
	})
	return nil
}

// SendStream sends a user message over a new connection, which is closed when ctx is done.
//
// It waits until the peer has closed the connection, which memberlist does after it has passed the message on.
// Consecutive messages therefore arrive in order. The wait also keeps the socket open, without which a private node
// cannot identify its caller.
func (d *dialer) SendStream(ctx context.Context, r *roster.Record, msg []byte) error {
	ticket, end := d.transport.NewTicket(ctx, d.anyPath(r))
	defer end()
	addr := d.Addr(r)
	to := &memberlist.Node{Name: ticket.Name, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	err := d.ml.SendReliable(to, msg)
	if err == nil {
		err = ticket.AwaitClose(d.clock.Stream)
	}
	return explainHandshake(d.identity, err)
}

// sendByHome sends a user message to or from a leaf, through a home. Like a UDP packet, the message may be lost.
func (d *dialer) sendByHome(to *roster.Record, msg []byte) error {
	d.roster.RLock()
	defer d.roster.RUnlock()
	conns := d.conns.RoutesLocked(to.Key)
	if len(conns) == 0 && d.roster.IsLeaf() {
		return dial.ErrNoHome
	}
	if len(conns) == 0 {
		return fmt.Errorf("no home of the leaf %s is connected", to.Name)
	}
	// Check that the homes still respond, unless the message is only a periodic digest.
	if msg[1] != wire.MsgDigests {
		d.conns.CheckLocked()
	}
	conns[0].Send(wire.FrameMsg, wire.Addressed(to.Key, msg))
	return nil
}

// Package underlay declares the network below a node, and the routing that package cluster provides on top of it.
//
// [Network] abstracts listening and dialing, so that a simulation can replace the system's sockets; see wiring.Options.
// [Router] and [Paths] let sp, unicast and netconn connect through the gossip port, a home or a relay without importing
// package cluster, which implements them.
package underlay

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// Network gives what package net gives of the system's network, with its errors. Its
// addresses are "ip:port", in streams *net.TCPAddr. All methods may be called
// concurrently.
type Network interface {
	// Listen listens for streams; port 0 takes any free one.
	Listen(address string) (net.Listener, error)

	// ListenPacket listens for datagrams.
	ListenPacket(address netip.AddrPort) (PacketConn, error)

	// DialContext makes a stream. It returns when ctx ends.
	DialContext(ctx context.Context, address string) (net.Conn, error)
}

// Host is a Network whose machine can change its address.
type Host interface {
	Addr() netip.Addr // the present one, which a wildcard stands for
}

// Progress is what the kernel knows about the bytes that were written to a stream.
type Progress struct {
	Acknowledged uint64        // by the peer's kernel; only its growth has a meaning
	Pending      int           // written, and not yet acknowledged
	RoundTrip    time.Duration // smoothed, queues on the way included; 0: unknown
	MinRoundTrip time.Duration // 0: unknown

	// Unanswered is the time since the last acknowledgement, once several retransmissions have got none; else 0.
	// A peer that only does not read still acknowledges.
	Unanswered time.Duration

	// Spliced says that a third node acknowledges the bytes, long before they have arrived.
	Spliced bool
}

// ProgressConn is a stream of a Network that can tell its Progress.
type ProgressConn interface {
	Progress() (_ Progress, known bool)
}

// PacketConn is the part of *net.UDPConn that gossip needs.
type PacketConn interface {
	ReadFromUDPAddrPort(b []byte) (n int, from netip.AddrPort, err error)
	WriteToUDPAddrPort(b []byte, to netip.AddrPort) (n int, err error)
	Close() error
}

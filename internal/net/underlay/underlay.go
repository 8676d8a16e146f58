// Package underlay declares the network beneath a node, and the routing that package cluster provides on top of it.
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

// Network is a replaceable equivalent of package net, and returns the same errors. Addresses have the form "ip:port",
// and streams report them as *net.TCPAddr. All methods are safe for concurrent use.
type Network interface {
	Listen(address string) (net.Listener, error)

	ListenPacket(address netip.AddrPort) (PacketConn, error)

	// DialContext opens a stream. It returns when ctx is done.
	DialContext(ctx context.Context, address string) (net.Conn, error)
}

// Host is a Network whose machine can change its address.
type Host interface {
	Addr() netip.Addr // the current address, to which a wildcard address refers
}

// Progress is the kernel's delivery status for the bytes that were written to a stream.
type Progress struct {
	Acknowledged uint64        // bytes acknowledged by the peer's kernel; only differences are meaningful
	Pending      int           // bytes written but not yet acknowledged
	RoundTrip    time.Duration // smoothed, including queueing delay; 0 if unknown
	MinRoundTrip time.Duration // 0 if unknown

	// Unanswered is the time since the last acknowledgement if several retransmissions have gone unanswered, and
	// otherwise 0. A peer that is merely not reading still acknowledges.
	Unanswered time.Duration

	// Spliced means that a relay acknowledges the bytes, possibly long before they reach the peer.
	Spliced bool
}

type ProgressConn interface {
	Progress() (_ Progress, known bool)
}

// PacketConn is the part of *net.UDPConn that gossip needs.
type PacketConn interface {
	ReadFromUDPAddrPort(b []byte) (n int, from netip.AddrPort, err error)
	WriteToUDPAddrPort(b []byte, to netip.AddrPort) (n int, err error)
	Close() error
}

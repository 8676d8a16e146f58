// Package underlay is the network under a node, so that a simulation can put nodes
// on another one than the system's. It is internal: to users a node has no such
// choice, and the configurations of cluster, sp and unicast show no field for it.
//
// Those packages keep the network in an unexported field of their Config, and set
// the variables here when they are initialized; after that nobody writes to them. A
// configuration is passed as any, since this package is below them.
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

// Each of these puts what is started with config, a pointer to the Config of its
// package, on network.
var (
	Cluster func(config any, network Network)
	SP      func(config any, network Network)
	Unicast func(config any, network Network)
)

// OnStart has parley.Start call started with the *parley.Node that it makes of config, a *parley.Config.
var OnStart func(config any, started func(node any))

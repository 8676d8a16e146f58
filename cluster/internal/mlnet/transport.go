// Package mlnet is memberlist's transport. It authenticates and limits traffic before memberlist sees it.
//
// memberlist's own NetTransport allocates 64 KiB for each packet, turns listen errors into text, and cannot end a
// stream. Here every stream ends with Shutdown, or with the context of its [DialTicket].
package mlnet

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"hash/maphash"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Config configures a Transport.
type Config struct {
	Security
	Advertise     netip.AddrPort // port 0 becomes the bound port
	Name          string         // memberlist's Name
	Label         string         // memberlist's Label
	StreamTimeout time.Duration  // memberlist's TCPTimeout
	ProbeTimeout  time.Duration  // the least time for a probe over TCP
	AckTimeout    time.Duration  // memberlist's ProbeTimeout
	Observer      bool           // the node is one
	Log           *slog.Logger

	// IsMember reports whether memberlist's node of that name is a member at addr.
	IsMember func(key string, addr netip.AddrPort) bool

	// Audience returns what memberlist's node of that name may read at addr. If nil, all are Trusted.
	Audience func(key string, addr netip.AddrPort) Audience

	// ProbeGrace returns the extra time for a probe whose connection was accepted.
	ProbeGrace func() time.Duration

	// OnLateAck, if not nil, is told of each ack that took longer than AckTimeout.
	OnLateAck func(key string, took time.Duration, payload []byte)

	// OnMemberGossip, if not nil, is told of each packet that brings or takes gossip about a member.
	OnMemberGossip func()

	// OnMissedAck, if not nil, is told of each probe that has to be repeated over a stream.
	OnMissedAck func()

	// NeedsExchange, if not nil, is asked before each routine state exchange.
	NeedsExchange func() bool

	// OnReject is told of each packet or stream that is dropped. It must not block.
	// A failed handshake is a *HandshakeError.
	OnReject func(peer net.Addr, err error)

	// OnPreamble takes over a connection that has begun with a preamble. It may wait until ctx ends, with Shutdown.
	OnPreamble func(ctx context.Context, conn net.Conn, kind byte, body []byte)

	// OnControl serves an inbound control connection, which is closed afterwards.
	// Until release it counts against MaxStreams.
	OnControl func(cs *ControlStream, release func())

	// OnGreeting serves a greeting of package trust, which is closed afterwards. reserve takes bytes of Memory.
	OnGreeting func(ctx context.Context, conn *tls.Conn, reserve func(int) bool) error

	// Locate returns the present address of memberlist's node of that name, which memberlist knows at addr.
	Locate func(key, addr string) string

	// Route, if not nil, returns how to dial a stream that memberlist opens to that node.
	Route func(key, addr string) DialFunc

	// OnReached, if not nil, is told whose certificate the dial of an address has found.
	OnReached func(name string, addr netip.AddrPort)

	Network underlay.Network // nil: the system's
}

// Transport is the gossip port, TCP and UDP. It implements memberlist.NodeAwareTransport.
type Transport struct {
	Config
	Machine underlay.Machine // the Network, or nil if it cannot dial from a chosen port
	Bound   netip.AddrPort
	Hidden  atomic.Bool // while set, inbound packets and streams are dropped
	Leaf    atomic.Bool // while set, memberlist neither sends nor receives by itself
	Late    atomic.Bool // while set, most probes are skipped

	Admitted     atomic.Uint64 // inbound streams of other hosts that have passed the handshake
	LastReceived atomic.Int64  // when the latest valid packet came, in Unix seconds

	Handshakes Slots // inbound, not yet authenticated
	Streams    Slots // inbound, authenticated
	Memory     Slots // bytes that large streams have announced
	Answers    Slots // bytes of the outbound streams that answer service queries
	Forwards   Slots // inbound, copied to another process
	surplus    Slots // inbound, beyond Handshakes

	tcp       net.Listener
	udp       underlay.PacketConn
	packets   chan *memberlist.Packet
	streams   chan net.Conn
	echoes    echoes
	distances distances
	padded    paddedProbes
	receipts  atomic.Pointer[Receipts]
	uncovered uncovered
	senders   lru.SyncMap[netip.AddrPort, time.Time] // when the latest valid packet came from each

	// sources are those of the packet that memberlist handles and of the next one. memberlist answers a
	// probe before it takes another packet.
	sources atomic.Pointer[[2]netip.AddrPort]

	tickets sync.Map      // *DialTicket by name
	Tickets atomic.Uint64 // begun so far

	ctx    context.Context // ends with Shutdown
	cancel context.CancelFunc
	tasks  await.TaskGroup
}

var (
	_ memberlist.NodeAwareTransport = (*Transport)(nil)
	_ underlay.Machine              = system{}
)

// Listen opens the ports. Nothing is delivered before Start.
func Listen(bind netip.AddrPort, cfg Config) (*Transport, error) {
	if cfg.Network == nil {
		cfg.Network = system{}
	}
	if cfg.Locate == nil {
		cfg.Locate = func(_, addr string) string { return addr }
	}
	if cfg.Audience == nil {
		cfg.Audience = func(string, netip.AddrPort) Audience { return Trusted }
	}
	tcp, udp, err := listenBoth(bind, cfg.Network)
	if err != nil {
		return nil, fmt.Errorf("cluster: listen on %v: %w", bind, explainListen(bind, err))
	}
	port := uint16(tcp.Addr().(*net.TCPAddr).Port)
	cfg.Advertise = netip.AddrPortFrom(cfg.Advertise.Addr(), cmp.Or(cfg.Advertise.Port(), port))
	t := &Transport{
		Config:  cfg,
		Machine: underlay.MachineOf(cfg.Network), tcp: tcp, udp: udp,
		Bound:      netip.AddrPortFrom(bind.Addr(), port),
		Handshakes: Slots{shares: fairlimit.New(MaxHandshakes)},
		Streams:    Slots{shares: fairlimit.New(MaxStreams)},
		Memory:     Slots{shares: fairlimit.New(maxMemory)},
		Answers:    Slots{shares: fairlimit.New(maxMemory / 2)},
		Forwards:   Slots{shares: fairlimit.New(MaxForwards)},
		surplus:    Slots{shares: fairlimit.New(maxSurplus)},
		packets:    make(chan *memberlist.Packet),
		streams:    make(chan net.Conn),
	}
	t.distances.byKey = make(map[string]*distance)
	t.echoes.seed = maphash.MakeSeed()
	t.sources.Store(new([2]netip.AddrPort))
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t, nil
}

// Start begins to deliver packets and streams.
func (t *Transport) Start() {
	t.tasks.Start(t.acceptStreams)
	t.tasks.Start(t.readPackets)
}

// Shutdown closes the ports, ends all streams and waits for the goroutines. It may be called twice.
func (t *Transport) Shutdown() error {
	t.cancel()
	_ = t.tcp.Close()
	_ = t.udp.Close()
	t.tasks.Close()
	t.tasks.Wait()
	return nil
}

// Context returns a context that ends with Shutdown.
func (t *Transport) Context() context.Context { return t.ctx }

// Go runs f on a goroutine that Shutdown waits for, and reports false after Shutdown.
func (t *Transport) Go(f func()) bool { return t.tasks.Start(f) }

// FinalAdvertiseAddr ignores the addresses in memberlist's configuration.
func (t *Transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.Advertise.Addr().AsSlice(), int(t.Advertise.Port()), nil
}

func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *Transport) StreamCh() <-chan net.Conn           { return t.streams }

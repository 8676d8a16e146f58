package cluster

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// labeled prefixes a stream or packet with the label of n's cluster.
func labeled(n *Node, b []byte) []byte { return wire.Labeled(n.settings.Cluster, b) }

// The limits apply to authenticated peers too.
func TestOversizedAndMalformedMessagesAreRefused(t *testing.T) {
	state := func(nodes byte) []byte { // announces nodes<<24 nodes
		return slices.Concat([]byte{wire.KindPushPull, 0x83, 0xa5}, []byte("Nodes"), []byte{0xce, nodes, 0, 0, 0, 0xac},
			[]byte("UserStateLen"), []byte{0}, []byte{0xa4}, []byte("Join"), []byte{0xc2})
	}
	for name, with := range map[string]option{"open": func(*Config) {}, "keyed": withKey(testKey)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := start(t, "node1", with)
			for i, message := range [][]byte{
				state(1),
				state(0x7f),
				slices.Concat([]byte{wire.KindUser, 0x81, 0xaa}, []byte("UserMsgLen"), []byte{0xd3, 0, 0, 0, 0, 0x7f, 0, 0, 0}),
				{wire.KindCompress, 0x82},
				{wire.KindPushPull, 0xde, 0, 1},                    // another map encoding
				{wire.KindPushPull, 0x81, 0xa1, 'x', 0xdd, 1},      // a value that is not a number
				{wire.KindUser, 0x81, 0xd9, 200, 1, 2, 3, 4, 5, 6}, // a long name
			} {
				sendAndAwaitClose(t, n, labeled(n, message))
				if got := n.Stats().StreamsRefused; got != uint64(i+1) {
					t.Errorf("got StreamsRefused %d, want %d", got, i+1)
				}
			}
			// Each of these would crash the process if memberlist decrypted it.
			sendAndAwaitClose(t, n, labeled(n, []byte{10, 0, 0, 0, 29, 1}))
			sendAndAwaitClose(t, n, labeled(n, append([]byte{10, 0, 0, 0, 0}, make([]byte, 64)...)))
			for i, message := range [][]byte{{}, labeled(n, []byte{wire.KindCompress, 1}), {wire.KindCompound, 1, 0, 2, wire.KindCompound, 0}} {
				if len(message) == 0 && n.Keys() == nil {
					message = []byte{wire.KindCompress} // an empty datagram is not delivered
				}
				testwait.For(t, "a packet is refused", func() bool {
					if _, err := n.transport.WriteTo(message, n.Addr()); err != nil { // encrypted, as a member would send it
						t.Fatal(err)
					}
					return n.Stats().PacketsRefused > uint64(i)
				})
			}
			join(t, start(t, "node2", with), n)
		})
	}
}

// Forks of memberlist index an entry's version list without a bounds check, so a short list must never reach them.
func TestShortVersionsAreRefused(t *testing.T) {
	n := start(t, "node1")
	good := wire.Message(0, "Name", "a", "Vsn", "\x01\x05\x02\x00\x01\x00")[1:]
	for i, bad := range [][]byte{
		wire.Message(0, "Vsn", "\x01")[1:],
		wire.Message(0, "Vsn", "\x01\x05\x02\x00\x00")[1:],
		wire.Message(0, "Name", "b")[1:],
		{0x81, 0xa3, 'V', 's', 'n', 0x91, 1}, // as an array
	} {
		sendAndAwaitClose(t, n, labeled(n, slices.Concat(wire.Message(wire.KindPushPull, "Nodes", uint32(2)), good, bad)))
		if got := n.Stats().StreamsRefused; got != uint64(i+1) {
			t.Errorf("got StreamsRefused %d, want %d", got, i+1)
		}
	}
	join(t, start(t, "node2"), n)
}

// sendAndAwaitClose sends message as a member would, and waits until the node closes the stream.
func sendAndAwaitClose(t *testing.T, n *Node, message []byte) {
	t.Helper()
	conn, err := net.Dial("tcp", n.Addr())
	if err == nil {
		conn, err = n.transport.Client(testContext(t), conn)
	}
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testwait.Limit))
	if _, err := conn.Write(message); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, conn); errors.Is(err, net.ErrClosed) || err != nil && strings.Contains(err.Error(), "timeout") {
		t.Fatalf("the node did not close the stream: %v", err)
	}
}

func TestLargeMessageOnSlowLink(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a")
		bag := attach(t, n)
		conn, err := n.transport.Network.DialContext(t.Context(), n.Addr())
		must(t, err)
		defer conn.Close()
		msg := wire.UserMsg(wire.MsgDirect, make([]byte, 3<<20))
		head := binary.BigEndian.AppendUint32(append([]byte{wire.KindUser, 0x81, 0xaa}, "UserMsgLen\xce"...), uint32(len(msg)))
		for chunk := range slices.Chunk(append(labeled(n, head), msg...), 128<<10) {
			_, err := conn.Write(chunk)
			must(t, err)
			time.Sleep(time.Second)
		}
		testwait.For(t, "the message", func() bool { return len(bag.got()) == 1 })
	})
}

func TestOpenPlainStreamIsNotMute(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a", withKey(testKey))
		conn, err := n.transport.Network.DialContext(t.Context(), n.Addr())
		must(t, err)
		defer conn.Close()
		_, err = conn.Write([]byte{wire.KindPushPull})
		must(t, err)
		time.Sleep(2 * mlnet.HandshakeTime)
		if s := n.Stats().Strangers; s != (Strangers{PlainStreams: 1}) {
			t.Errorf("got %+v, want only PlainStreams 1", s)
		}
	})
}

// On a saturated link, TCP loses segments and retransmits them only after several round trips.
func TestHandshakeTimeoutGrowsWithRoundTripTime(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "a", withKey(testKey))
		b := start(t, "b", withKey(testKey), withBind("127.0.0.2:0"))
		join(t, b, a)
		network(t).Add(simnet.Fault{Latency: 500 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
		time.Sleep(10 * time.Second)
		dial := func(from string) net.Conn {
			conn, err := process(t, from).DialContext(t.Context(), a.Addr())
			must(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			return conn
		}

		conn := dial(b.Addr())
		time.Sleep(9 * time.Second)
		_, err := b.transport.Client(t.Context(), conn)
		must(t, err)
		time.Sleep(time.Second)
		if a.Stats().Strangers.MuteStreams > 0 {
			t.Error("a member's slow handshake was counted in MuteStreams")
		}

		for from, limit := range map[string]time.Duration{
			"127.0.0.3:0": mlnet.HandshakeTime, // an unknown peer with the same latency as the member
			b.Addr():      mlnet.HandshakeTime + 10*time.Second,
		} {
			conn, begun := dial(from), time.Now()
			_, _ = conn.Read(make([]byte, 1))
			if took := time.Since(begun); took < limit || took > limit+1500*time.Millisecond {
				t.Errorf("a silent stream from %s was dropped after %v, want %v", from, took, limit)
			}
		}
		if mute := a.Stats().Strangers.MuteStreams; mute != 2 {
			t.Errorf("got MuteStreams %d, want 2", mute)
		}
	})
}

// A member whose probe has timed out closes the stream right after the handshake.
func TestEmptyStreamIsNotForeign(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var log recorder
		a, b := start(t, "a", withKey(testKey), withLog(&log)), start(t, "b", withKey(testKey))
		conn, err := b.transport.DialTimeout(a.Addr(), time.Second)
		must(t, err)
		time.Sleep(time.Second)
		must(t, conn.Close())
		time.Sleep(time.Second)
		if log.has("WARN") {
			t.Error("a stream without a message caused a warning")
		}
	})
}

func TestTransportLimitsStreams(t *testing.T) {
	n := start(t, "a")
	n.transport.Streams.Acquire(t.Context(), nil, mlnet.MaxStreams)
	conn, err := net.Dial("tcp", n.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		t.Error("a stream over the limit stayed open")
	}
	if n := n.Stats().StreamsRefused; n != 1 {
		t.Errorf("got StreamsRefused %d, want 1", n)
	}
}

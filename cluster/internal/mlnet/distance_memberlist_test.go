package mlnet

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// lateAcks is a transport that drops every packet, and answers every dial with an ackConn.
type lateAcks struct {
	packets chan *memberlist.Packet
	dials   atomic.Int64
}

func (*lateAcks) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IP{127, 0, 0, 1}, 9, nil
}

func (*lateAcks) WriteTo([]byte, string) (time.Time, error) { return time.Now(), nil }
func (*lateAcks) StreamCh() <-chan net.Conn                 { return nil }
func (*lateAcks) Shutdown() error                           { return nil }
func (l *lateAcks) PacketCh() <-chan *memberlist.Packet     { return l.packets }

func (l *lateAcks) DialTimeout(string, time.Duration) (net.Conn, error) {
	l.dials.Add(1)
	return new(ackConn), nil
}

// ackConn implements only the methods that memberlist calls for a successful probe, and expects the ping in one write.
func TestMemberlistAcceptsAnAckConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		transport := &lateAcks{packets: make(chan *memberlist.Packet)}
		config := memberlist.DefaultLANConfig()
		config.Name, config.Label, config.Transport, config.LogOutput = "self", "shop", transport, io.Discard
		config.EnableCompression, config.PushPullInterval = false, 0
		ml, err := memberlist.Create(config)
		if err != nil {
			t.Fatal(err)
		}
		alive := wire.Message(wire.KindAlive, "Node", "a", "Incarnation", uint32(1),
			"Addr", "\x7f\x00\x00\x01", "Port", uint32(1), "Vsn", "\x01\x05\x02\x00\x00\x00")
		transport.packets <- &memberlist.Packet{Buf: wire.Labeled(config.Label, alive), From: &net.UDPAddr{}}
		time.Sleep(time.Minute)
		if transport.dials.Load() == 0 || ml.NumMembers() != 2 {
			t.Errorf("got %d members after %d probes, want 2", ml.NumMembers(), transport.dials.Load())
		}
		_ = ml.Shutdown()
		time.Sleep(time.Minute) // lets the last probe finish
	})
}

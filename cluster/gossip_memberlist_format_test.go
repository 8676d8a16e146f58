package cluster

import (
	"bytes"
	"io"
	"log"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// These tests continue gossip_memberlist_test.go. They cover the memberlist packets and log lines that Parley reads
// or writes itself.

// rounds builds gossip packets with wire.Packet, and wire.Without relies on memberlist rejecting a wrong checksum.
func TestMemberlistReadsOurPackets(t *testing.T) {
	withRig(t, func(r *rig) {
		packet := wire.Packet("", [][]byte{aliveMessage("a", 1, ""), aliveMessage("b", 1, "")})
		damaged := slices.Clone(packet)
		damaged[1]++
		r.expect("wrong checksum", r.receive(damaged), "")
		r.expect("compound packet", r.receive(packet), "Alive! Join! Alive! Join!")
	}, func(c *memberlist.Config) { c.Label = "shop" })
}

// ackingRig adds a payload to the acks of a rig.
type ackingRig struct{ *rig }

func (ackingRig) AckPayload() []byte { return []byte("digest") }

// mlnet sends its own pings, as MTU probes and receipts, and reads the acks.
func TestMemberlistAcksOurPings(t *testing.T) {
	withRig(t, func(r *rig) {
		const number = uint32(1<<31 | 7)
		r.receive(wire.Message(wire.KindPing, "SeqNo", number, "Node", "self", "Padding", strings.Repeat("x", 1000)))
		if r.count("", wire.KindAck, "") != 1 {
			r.t.Fatal("a ping with an unknown field got no ack")
		}
		ack := r.sent[0].message
		got, _ := wire.ProbeNumber(ack, wire.KindAck)
		r.expect("sequence number", got, number)
		r.expect("payload", string(wire.AckPayload(ack)), "digest")
		r.expect("an ack for a ping that memberlist did not send", r.receive(ack), "")
	}, func(c *memberlist.Config) { c.Ping = ackingRig{c.Ping.(*rig)} })
}

// mlnet sets the high bits in the sequence numbers of its own pings, so memberlist's numbers must stay low.
func TestMemberlistNumbersProbesFromOne(t *testing.T) {
	withRig(t, func(r *rig) {
		_, _ = r.Ping("a", &net.UDPAddr{IP: rigPeer.Addr, Port: 1}) // it times out
		number, _ := wire.ProbeNumber(r.sent[0].message, wire.KindPing)
		r.expect("sequence number", number, uint32(1))
	})
}

// dialer.locate relies on this: it translates the first address of a node that has moved.
func TestMemberlistKeepsTheFirstAddress(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("a", 1, "first"))
		moved := bytes.Replace(aliveMessage("a", 2, "moved"), loopback.AsSlice(), []byte{127, 0, 0, 9}, 1)
		r.expect("a record with another address", r.receive(moved), "Alive!")
	})
}

// explainExchange recognizes a peer that hangs up by the text of Join's error.
func TestMemberlistJoinReportsAHangUp(t *testing.T) {
	withRig(t, func(r *rig) {
		r.onDial(func(memberlist.Address, time.Duration) (net.Conn, error) {
			client, server := net.Pipe()
			go func() {
				_, _ = server.Read(make([]byte, 4096))
				_ = server.Close()
			}()
			return client, nil
		})
		_, err := r.Join([]string{"a/127.0.0.1:1"})
		r.expect("error", explainExchange(nil, nil, err), ErrHungUp)
	})
}

// mlnet.Rounds can learn that this node suspects a peer only from memberlist's log.
func TestMemberlistLogsItsSuspicion(t *testing.T) {
	var suspected atomic.Bool
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("a", 1, ""))
		r.expect("before a probe", suspected.Load(), false)
		time.Sleep(5 * time.Second)
		r.expect("after a failed probe", suspected.Load(), true)
	}, probing, func(c *memberlist.Config) {
		adapter := mlnet.NewLogAdapter(slog.New(slog.DiscardHandler), logInterval)
		adapter.OnSuspicion = func() { suspected.Store(true) }
		c.LogOutput, c.Logger = nil, log.New(adapter, "", 0)
	})
}

type lineCounter struct{ atomic.Int64 }

func (c *lineCounter) Write(line []byte) (int, error) {
	c.Add(1)
	return len(line), nil
}

// mlnet.LogAdapter drops the log line about a skipped state exchange. It recognizes the line by the transport's error at
// the end.
func TestMemberlistLogsTheTransportErrorLast(t *testing.T) {
	var lines lineCounter
	withRig(t, func(r *rig) {
		for _, dialErr := range []error{mlnet.ErrInSync, io.EOF} {
			r.onDial(func(memberlist.Address, time.Duration) (net.Conn, error) { return nil, dialErr })
			r.receive(aliveMessage("a", 1, ""))
			time.Sleep(30 * time.Second)
			r.expect("logged after "+dialErr.Error(), lines.Load() > 0, dialErr == io.EOF)
		}
	}, func(c *memberlist.Config) {
		c.PushPullInterval = time.Second
		c.LogOutput, c.Logger = nil, log.New(mlnet.NewLogAdapter(slog.New(slog.NewTextHandler(&lines, nil)), logInterval), "", 0)
	})
}

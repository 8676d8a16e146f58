package cluster

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Each test in this file checks an assumption that this package makes about memberlist, and its comment names the
// code that relies on it. The tests run memberlist alone, so a failure after an upgrade shows what changed.

// A rig is the transport and delegate of a bare memberlist node named "self".
type rig struct {
	*memberlist.Memberlist
	t       *testing.T
	config  *memberlist.Config
	packets chan *memberlist.Packet
	streams chan net.Conn

	mu    sync.Mutex
	meta  string
	calls []string // callbacks made; "!" marks a call under the node lock
	sent  []sentMessage
	hooks map[string]func() error // each runs inside the callback of the same name
	dial  func(memberlist.Address, time.Duration) (net.Conn, error)
}

type sentMessage struct {
	to      memberlist.Address
	message []byte
}

// withRig runs a test in simulated time. Probes and periodic exchanges are off unless an option sets them.
func withRig(t *testing.T, test func(*rig), options ...func(*memberlist.Config)) {
	simulated(t, func(t *testing.T) {
		c := memberlist.DefaultLANConfig()
		r := &rig{t: t, config: c, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), hooks: make(map[string]func() error)}
		r.dial = func(memberlist.Address, time.Duration) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
		c.Name, c.LogOutput, c.EnableCompression, c.ProbeInterval, c.PushPullInterval = "self", io.Discard, false, 0, 0
		c.Transport, c.Delegate, c.Events, c.Alive, c.Ping = r, r, r, r, r
		for _, o := range options {
			o(c)
		}
		ml, err := memberlist.Create(c)
		must(t, err)
		defer ml.Shutdown()
		r.set(func() { r.Memberlist = ml })
		test(r)
	})
}

func probing(c *memberlist.Config) { c.ProbeInterval = time.Second }

func (r *rig) set(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) on(callback string, f func() error) { r.set(func() { r.hooks[callback] = f }) }

func nodeLock(ml *memberlist.Memberlist) *sync.RWMutex {
	return (*sync.RWMutex)(reflect.ValueOf(ml).Elem().FieldByName("nodeLock").Addr().UnsafePointer())
}

func (r *rig) called(name string) error {
	r.set(func() {
		if r.Memberlist == nil {
			return
		}
		if !nodeLock(r.Memberlist).TryRLock() {
			r.calls = append(r.calls, name+"!")
			return
		}
		nodeLock(r.Memberlist).RUnlock()
		r.calls = append(r.calls, name)
	})
	return r.hook(name)
}

func (r *rig) hook(name string) error {
	var f func() error
	if r.set(func() { f = r.hooks[name] }); f == nil {
		return nil
	}
	return f()
}

func (r *rig) NotifyAlive(*memberlist.Node) error { return r.called("Alive") }
func (r *rig) NotifyJoin(*memberlist.Node)        { _ = r.called("Join") }
func (r *rig) NotifyUpdate(*memberlist.Node)      { _ = r.called("Update") }
func (r *rig) NotifyLeave(n *memberlist.Node)     { _ = r.called(fmt.Sprint("Leave", n.State)) }
func (r *rig) NotifyMsg(b []byte)                 { _ = r.called("Msg" + string(b)) }
func (r *rig) NodeMeta(int) []byte                { _ = r.called("Meta"); return []byte(r.meta) }
func (r *rig) LocalState(bool) []byte             { _ = r.called("State"); return nil }
func (r *rig) MergeRemoteState([]byte, bool)      { _ = r.called("Merge") }
func (r *rig) AckPayload() []byte                 { _ = r.called("Ack"); return nil }

func (r *rig) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {}

func (r *rig) GetBroadcasts(overhead, limit int) [][]byte {
	_ = r.hook(fmt.Sprint("Broadcasts", overhead, limit))
	return nil
}

func (r *rig) FinalAdvertiseAddr(string, int) (net.IP, int, error) { return loopback.AsSlice(), 9, nil }
func (r *rig) PacketCh() <-chan *memberlist.Packet                 { return r.packets }
func (r *rig) StreamCh() <-chan net.Conn                           { return r.streams }
func (r *rig) Shutdown() error                                     { return nil }
func (r *rig) WriteTo([]byte, string) (time.Time, error)           { panic("no node name") }
func (r *rig) DialTimeout(string, time.Duration) (net.Conn, error) { panic("no node name") }

func (r *rig) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	for m := range wire.Messages(b) {
		r.set(func() { r.sent = append(r.sent, sentMessage{to, m}) })
	}
	return time.Now(), cmp.Or(wire.CheckPacket(b), r.hook("Write"))
}

func (r *rig) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	r.mu.Lock()
	dial := r.dial
	r.mu.Unlock()
	return dial(to, timeout)
}

func (r *rig) onDial(f func(memberlist.Address, time.Duration) (net.Conn, error)) {
	r.set(func() { r.dial = f })
}

// receive delivers each message in a packet, and returns the callbacks that they caused.
func (r *rig) receive(messages ...[]byte) string {
	r.takeCalls()
	for _, m := range messages {
		r.packets <- &memberlist.Packet{Buf: wire.Labeled(r.config.Label, m), From: &net.UDPAddr{IP: loopback.AsSlice(), Port: 1}}
		synctest.Wait()
	}
	return r.takeCalls()
}

func (r *rig) takeCalls() (calls string) {
	synctest.Wait()
	r.set(func() { calls, r.calls = strings.Join(r.calls, " "), nil })
	return calls
}

// count returns the number of messages of the given kind containing text that were sent to node to, or to any node if
// to is empty.
func (r *rig) count(to string, kind byte, text string) (n int) {
	r.set(func() {
		for _, s := range r.sent {
			if (to == "" || s.to.Name == to) && s.message[0] == kind && bytes.Contains(s.message, []byte(text)) {
				n++
			}
		}
	})
	return n
}

// open starts an inbound stream.
func (r *rig) open(request []byte) net.Conn {
	client, server := net.Pipe()
	r.streams <- server
	_, _ = client.Write(request)
	return client
}

// call sends a request on a stream and returns the reply once memberlist has closed the stream.
func (r *rig) call(request []byte) []byte {
	reply, _ := io.ReadAll(r.open(request))
	return reply
}

func (r *rig) expect(what string, got, want any) {
	r.t.Helper()
	if got != want {
		r.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func aliveMessage(name string, incarnation uint32, meta string) []byte {
	return wire.Message(wire.KindAlive, "Node", name, "Name", name, "Incarnation", incarnation, "Meta", meta,
		"Addr", string(loopback.AsSlice()), "Port", uint32(1), "Vsn", "\x01\x05\x02\x00\x01\x00")
}

func verdict(kind byte, name, from string, incarnation uint32) []byte {
	return wire.Message(kind, "Node", name, "From", from, "Incarnation", incarnation)
}

// exchangeOf returns a state exchange request that lists the node of an aliveMessage.
func exchangeOf(alive []byte) []byte {
	return slices.Concat(wire.Message(wire.KindPushPull, "Nodes", uint32(1), "UserStateLen", uint32(1)), alive[1:], []byte{0})
}

var rigPeer = &memberlist.Node{Name: "a", Addr: loopback.AsSlice(), Port: 1}

// delegate relies on the order of the callbacks, and on which of them hold the node lock.
func TestMemberlistCallbacks(t *testing.T) {
	withRig(t, func(r *rig) {
		r.expect("new node", r.receive(aliveMessage("a", 1, "x")), "Alive! Join!")
		r.expect("old incarnation", r.receive(aliveMessage("a", 1, "y")), "Alive!")
		r.expect("same metadata", r.receive(aliveMessage("a", 2, "x")), "Alive!")
		r.expect("new metadata", r.receive(aliveMessage("a", 3, "y")), "Alive! Update!")
		r.expect("incarnation 0", r.receive(aliveMessage("zero", 0, "")), "Alive!")
		r.expect("incarnation 0 is still stored", bytes.Contains(r.call(wire.Message(wire.KindPushPull)), []byte("zero")), true)
		r.expect("crash", r.receive(verdict(wire.KindDead, "a", "b", 4)), "Leave0!")
		r.expect("late goodbye", r.receive(aliveMessage("a", 4, "goodbye")), "Alive!")
		r.expect("return", r.receive(aliveMessage("a", 5, "y")), "Alive! Join!")
		r.expect("a leave looks like a crash", r.receive(verdict(wire.KindDead, "a", "a", 5)), "Leave0!")
		r.expect("claim about itself", r.receive(aliveMessage("self", 9, "forged")), "Alive!")
		r.expect("user message and probe", r.receive([]byte{wire.KindUser, '1'}, wire.Message(wire.KindPing)), "Msg1 Ack")
		r.call(exchangeOf(aliveMessage("b", 1, "x")))
		r.expect("exchange", r.takeCalls(), "State Alive! Join! Merge")
	})
}

// NotifyAlive, sendRejection and mlnet's echoes rely on this.
func TestMemberlistGossipsOnlyWhatItAccepts(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("a", 1, "accepted"), aliveMessage("a", 1, "ignored"))
		r.on("Alive", func() error { return cmp.Or(r.SendBestEffort(rigPeer, []byte("reason")), roster.ErrFull) })
		r.expect("rejection", r.receive(aliveMessage("b", 1, "rejected")), "Alive!")
		time.Sleep(5 * time.Second)
		r.expect("sent under the node lock", r.count("a", wire.KindUser, "reason"), 1)
		r.expect("accepted", r.count("a", wire.KindAlive, "accepted"), r.config.RetransmitMult)
		r.expect("others", r.count("", wire.KindAlive, "ignored")+r.count("", wire.KindAlive, "rejected"), 0)
	})
}

// liveness.startLocked and liveness.Source.DeclareLeft rely on this.
func TestMemberlistVerdicts(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("dead", 1, ""), aliveMessage("left", 1, ""), verdict(wire.KindDead, "dead", "x", lastIncarnation), verdict(wire.KindDead, "left", "left", 1<<30))
		r.expect("the last incarnation is final", r.receive(aliveMessage("dead", lastIncarnation, ""), aliveMessage("dead", 0, "")), "Alive! Alive!")
		r.expect("about an unknown node", r.receive(verdict(wire.KindDead, "x", "x", 1<<30)), "")
		r.expect("about itself", r.receive(verdict(wire.KindDead, "self", "self", 1<<30)), "")
		time.Sleep(5 * time.Second)
		r.expect("refuted", r.count("dead", wire.KindAlive, "\x40\x00\x00\x01") > 0, true)
		r.expect("gossiped", r.count("dead", wire.KindDead, "left") > 0, true)
		r.expect("gossip to a node that left", r.count("left", wire.KindDead, ""), 0)
	})
}

// rejoin and roster.InstanceRate rely on this.
func TestMemberlistKeepsButNeverDialsTheDead(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("gone", 1, ""), verdict(wire.KindDead, "gone", "x", 1))
		r.onDial(func(memberlist.Address, time.Duration) (net.Conn, error) {
			r.t.Error("memberlist dialed a dead node")
			return nil, io.EOF
		})
		for _, kept := range []bool{true, false} {
			time.Sleep(r.config.GossipToTheDeadTime - time.Second)
			r.expect("in exchanges", bytes.Contains(r.call(wire.Message(wire.KindPushPull)), []byte("gone")), kept)
		}
		r.expect("probes", r.count("", wire.KindPing, ""), 0)
	}, probing, func(c *memberlist.Config) { c.PushPullInterval = time.Second })
}

// publisher.Flush and sayGoodbye rely on this.
func TestMemberlistUpdateAndLeave(t *testing.T) {
	withRig(t, func(r *rig) {
		r.meta = "dropped"
		r.on("Alive", func() error { return roster.ErrFull })
		r.expect("a dropped update has no error", r.UpdateNode(time.Nanosecond), nil)
		r.expect("and no NotifyUpdate", r.takeCalls(), "Meta Alive!")
		r.on("Alive", nil)
		r.receive(aliveMessage("a", 1, ""))
		r.meta = "first"
		r.expect("UpdateNode waits for transmissions", r.UpdateNode(time.Nanosecond) != nil, true)
		r.expect("update", r.takeCalls(), "Meta Alive! Update!")
		time.Sleep(5 * time.Second)
		r.meta = "second"
		_, _ = r.UpdateNode(time.Nanosecond), r.Leave(time.Nanosecond)
		time.Sleep(5 * time.Second)
		r.expect("sent after the timeout", min(r.count("a", wire.KindAlive, "first"), r.count("a", wire.KindDead, "self")), r.config.RetransmitMult)
		r.expect("the leave replaces the update", r.count("a", wire.KindAlive, "second") <= 1, true)
		r.expect("limit of metadata", memberlist.MetaMaxSize, wirefmt.MaxMetadata)
	})
}

// mlnet.Transport.Ping relies on this.
func TestMemberlistAcksOnlyItsOwnName(t *testing.T) {
	withRig(t, func(r *rig) {
		nodeLock(r.Memberlist).Lock() // a ping on a stream must not need the lock
		defer nodeLock(r.Memberlist).Unlock()
		r.expect("own name", r.call(wire.Message(wire.KindPing, "Node", "self"))[0], byte(wire.KindAck))
		r.expect("other name", len(r.call(wire.Message(wire.KindPing, "Node", "earlier"))), 0)
	})
}

// mlnet's checkProbe relies on this.
func TestMemberlistAcksBeforeTheNextPacket(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Write", func() error { time.Sleep(time.Second); return nil })
		began := time.Now()
		r.receive(wire.Message(wire.KindPing, "SourceAddr", "\x7f\x00\x00\x07", "SourcePort", uint32(7), "SourceNode", "third"), []byte{wire.KindUser})
		r.expect("the next packet waited", time.Since(began), time.Second)
		r.expect("the probe chooses the receiver", r.sent[0].to, memberlist.Address{Addr: "127.0.0.7:7", Name: "third"})
	})
}

// This is why the gossip consumer must accept any order, and handleMsg must not block.
func TestMemberlistDeliversNewestFirst(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Msg1", func() error { time.Sleep(time.Second); return nil })
		r.expect("blocked", r.receive([]byte{wire.KindUser, '1'}, []byte{wire.KindUser, '2'}, []byte{wire.KindUser, '3'}, aliveMessage("a", 1, "")), "Msg1")
		time.Sleep(2 * time.Second)
		r.expect("backlog", r.takeCalls(), "Alive! Join! Msg3 Msg2")
	})
}

// mlnet's dialing code, sendRejection, wire.StreamSize and explainExchange rely on this.
func TestMemberlistOutboundStreams(t *testing.T) {
	withRig(t, func(r *rig) {
		r.meta = strings.Repeat("x", wirefmt.MaxMetadata)
		must(r.t, r.UpdateNode(0))
		r.onDial(func(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
			r.expect("name", to.Name, "a")
			r.expect("timeout", timeout, r.config.TCPTimeout)
			client, server := net.Pipe()
			go func() {
				b := make([]byte, 4096)
				n, _ := server.Read(b) // one Write
				_, size, err := wire.StreamSize(b[:n])
				r.expect("written in one piece, as announced", err == nil && n > len(r.meta) && n < size+32, true)
				_, _ = server.Write(wire.Message(wire.KindError, "Error", mlnet.TextKeyed))
			}()
			return client, nil
		})
		_, err := r.Join([]string{"a/127.0.0.1:1"})
		r.expect("the peer's reason", errors.Is(explainExchange(nil, nil, err), ErrKeyMismatch), true)
		r.expect("SendReliable", r.SendReliable(rigPeer, []byte(r.meta)), nil)
	})
}

// mlnet's stream.Write works around this leak.
func TestMemberlistLeaksStreamWithoutLabel(t *testing.T) {
	withRig(t, func(r *rig) {
		client, _ := net.Pipe()
		must(r.t, client.SetDeadline(time.Now().Add(-1)))
		r.onDial(func(memberlist.Address, time.Duration) (net.Conn, error) { return client, nil })
		r.expect("fails", r.SendReliable(rigPeer, []byte("x")) != nil, true)
		r.expect("still open", client.SetDeadline(time.Time{}), nil)
	}, func(c *memberlist.Config) { c.Label = "shop" })
}

// pushPull, which waits for the stream to close, hangUpRetries and mlnet's renewAfter rely on this.
func TestMemberlistInboundStreams(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Merge", func() error { time.Sleep(time.Second); return nil })
		began, conn := time.Now(), r.open(exchangeOf(aliveMessage("a", 1, "")))
		_, _ = conn.Read(make([]byte, 4096))
		r.expect("replies before merging", time.Since(began), time.Duration(0))
		_, _ = io.ReadAll(conn)
		r.expect("closes after merging", time.Since(began), time.Second)

		for began, conn = time.Now(), r.open(wire.Message(wire.KindUser, "UserMsgLen", uint32(100))); ; time.Sleep(3 * time.Second) {
			if _, err := conn.Write([]byte{0}); err != nil {
				break
			}
		}
		r.expect("one deadline of 10 s, whatever arrives", time.Since(began), 12*time.Second)

		for range 127 {
			r.open([]byte{wire.KindPushPull})
		}
		synctest.Wait()
		r.expect("hangs up on the 128th exchange", len(r.call(wire.Message(wire.KindPushPull))), 0)
	})
}

// This is why parseAlive rejects other protocol versions.
func TestMemberlistFailsExchangesAfterOtherProtocol(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(bytes.Replace(aliveMessage("a", 1, ""), []byte{1, 5, 2}, []byte{3, 5, 3}, 1))
		r.call(exchangeOf(aliveMessage("b", 1, "")))
		r.expect("nothing is merged", r.takeCalls(), "State")
	})
}

// tuneLocked relies on memberlist counting departed nodes as possible confirmers, and rereading the setting for each
// suspicion.
func TestMemberlistSuspicion(t *testing.T) {
	withRig(t, func(r *rig) {
		r.receive(aliveMessage("b", 1, ""), aliveMessage("c", 1, ""), verdict(wire.KindDead, "b", "b", 1), verdict(wire.KindDead, "c", "c", 1))
		for _, mult := range []int{1, 3} {
			r.on("Join", func() error { r.config.SuspicionMaxTimeoutMult = mult; return nil })
			r.receive(aliveMessage("a", uint32(mult), ""), verdict(wire.KindSuspect, "a", "self", uint32(mult)))
			time.Sleep(time.Duration(mult*r.config.SuspicionMult)*time.Second - time.Millisecond)
			r.expect("before the timeout", r.takeCalls(), "")
			time.Sleep(2 * time.Millisecond)
			r.expect("after the timeout", r.takeCalls(), "Leave0!")
		}
	}, probing)
}

// tuneLocked relies on three facts: a suspicion takes SuspicionMult-2 confirmations, each confirmation is gossiped,
// and the timeout grows with log10 of the cluster size.
func TestMemberlistConfirmations(t *testing.T) {
	withRig(t, func(r *rig) {
		for i := range 99 {
			r.receive(aliveMessage(fmt.Sprint("n", i), 1, ""))
		}
		r.on("Write", func() error { return errors.New("local") }) // keeps this node from raising suspicions
		time.Sleep(time.Minute)
		r.receive(verdict(wire.KindSuspect, "n0", "first", 1), verdict(wire.KindSuspect, "n1", "first", 1), verdict(wire.KindSuspect, "n1", "second", 1))
		for _, from := range []string{"second", "third", "surplus"} {
			r.receive(verdict(wire.KindSuspect, "n0", from, 1))
		}
		time.Sleep(2*time.Duration(r.config.SuspicionMult)*time.Second - time.Millisecond)
		r.expect("before the timeout", r.takeCalls(), "")
		time.Sleep(2 * time.Millisecond)
		r.expect("only the node with two confirmations has failed", r.takeCalls(), "Leave0!")
		r.expect("the last confirmation is gossiped", r.count("", wire.KindSuspect, "third") > 0, true)
		r.expect("a surplus confirmation is gossiped", r.count("", wire.KindSuspect, "surplus"), 0)
	}, probing)
}

// Above 32 members, each doubling adds one interval to the time between state exchanges. gossip_antientropy.go relies
// on this.
func TestMemberlistExchangesLessOftenInLargeClusters(t *testing.T) {
	withRig(t, func(r *rig) {
		dialed := make(chan time.Time, 64)
		r.onDial(func(memberlist.Address, time.Duration) (net.Conn, error) {
			dialed <- time.Now()
			return nil, io.EOF
		})
		interval := func(members int) time.Duration {
			for i := r.NumMembers(); i < members; i++ {
				r.receive(aliveMessage(fmt.Sprint("n", i), 1, ""))
			}
			first := <-dialed
			return (<-dialed).Sub(first)
		}
		r.expect("32 members", interval(32), 5*time.Second)
		r.expect("1,000 members", interval(1000), 30*time.Second)
	}, func(c *memberlist.Config) { c.PushPullInterval = 5 * time.Second })
}

// memberlist waits for a message of wire.MaxStream bytes, and closes the stream for a larger one.
func TestMemberlistStreamLimit(t *testing.T) {
	withRig(t, func(r *rig) {
		for size, want := range map[uint32]time.Duration{wire.MaxStream: r.config.TCPTimeout, wire.MaxStream + 1: 0} {
			began := time.Now()
			r.call(wire.Message(wire.KindUser, "UserMsgLen", size))
			r.expect(fmt.Sprint("wait for ", size, " bytes"), time.Since(began), want)
		}
	})
}

// mlnet's openProbe and noteGoodbyeLocked rely on this. A failed probe also worsens the prober's own health score.
func TestMemberlistSuspectsAfterTheStreamProbe(t *testing.T) {
	withRig(t, func(r *rig) {
		r.onDial(func(_ memberlist.Address, timeout time.Duration) (net.Conn, error) {
			r.expect("a probe has its own timeout", timeout != r.config.TCPTimeout, true)
			time.Sleep(20 * time.Second)
			return nil, io.EOF
		})
		r.receive(aliveMessage("a", 1, ""))
		time.Sleep(20 * time.Second)
		r.expect("suspected while dialling", r.count("", wire.KindSuspect, ""), 0)
		time.Sleep(3 * time.Second)
		r.expect("suspected afterwards", r.count("", wire.KindSuspect, "") > 0, true)
		r.expect("health", r.GetHealthScore(), 1)
	}, probing)
}

// tuneLocked relies on this. The race detector fails the test if memberlist reads these settings outside the node
// lock.
func TestMemberlistReadsTunedSettingsUnderItsLock(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Alive", func() error {
			r.config.GossipNodes, r.config.SuspicionMult, r.config.SuspicionMaxTimeoutMult = 0, 2, 1
			return nil
		})
		for range 25 {
			r.packets <- &memberlist.Packet{Buf: aliveMessage("a", 1, ""), From: &net.UDPAddr{}}
			time.Sleep(r.config.GossipInterval)
		}
		r.expect("gossip only with probes", r.count("a", wire.KindAlive, "self") <= r.count("a", wire.KindPing, ""), true)
		r.expect("members", r.NumMembers(), 1)
	}, probing)
}

// mlnet's skipsProbe relies on this.
func TestMemberlistSuspectsNoNodeAfterLocalError(t *testing.T) {
	withRig(t, func(r *rig) {
		r.on("Write", func() error { return errors.New("local") })
		r.receive(aliveMessage("a", 1, ""))
		time.Sleep(20 * time.Second)
		r.expect("probed", r.count("a", wire.KindPing, "") > 0, true)
		r.expect("suspected", r.count("", wire.KindSuspect, ""), 0)
	}, probing)
}

// Start must allow for memberlist handling packets before Create returns.
func TestMemberlistCallsBackDuringCreate(t *testing.T) {
	joined := false
	withRig(t, func(r *rig) { r.expect("a peer joined", joined, true) }, func(c *memberlist.Config) {
		r := c.Delegate.(*rig)
		r.on("Join", func() error { joined = true; return nil })
		r.on("Meta", func() error { r.receive(aliveMessage("a", 1, "")); r.on("Join", nil); return nil })
	})
}

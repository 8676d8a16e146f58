package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/testutil/otheruser"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// answersPackets reports whether a packet from n reaches peer, and the answer returns.
func answersPackets(n, peer *Node) bool {
	_, err := n.ml.Ping(peer.key, net.UDPAddrFromAddrPort(peer.address()))
	return err == nil
}

func TestNodesOfOneUserExchangePackets(t *testing.T) {
	nodes := []*Node{start(t, "private1"), start(t, "private2"), start(t, "open", insecure)}
	must(t, nodes[0].SetTags(map[string]string{"role": "web"}))
	join(t, nodes[1], nodes[0])
	join(t, nodes[2], nodes[0])
	converge(t, nodes...)
	for _, n := range nodes {
		for _, peer := range nodes {
			testwait.For(t, n.name+" pings "+peer.name, func() bool { return answersPackets(n, peer) })
			if m, _ := n.Member(peer.name); m.Tags[roster.CookieTag] != "" {
				t.Errorf("%s shows the cookie of %s", n.name, peer.name)
			}
		}
	}
	if nodes[1].roster.Record(nodes[0].key).Cookie == "" {
		t.Error("SetTags removed the cookie")
	}
	if nodes[0].SetTags(map[string]string{roster.CookieTag: "chosen"}) == nil {
		t.Error("the cookie can be set as a tag")
	}
}

// Any user can send a packet with a member's address as its source.
func TestPrivateNodeIgnoresPacketWithForgedSource(t *testing.T) {
	nodes := startCluster(t, "node1", "node2")
	victim, member := nodes[0], nodes[1].address()
	socket, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.78"), member.Port())))
	must(t, err)
	defer socket.Close()
	header := syscall.Cmsghdr{Level: syscall.IPPROTO_IP, Type: syscall.IP_PKTINFO}
	header.SetLen(syscall.CmsgLen(syscall.SizeofInet4Pktinfo))
	source, _ := binary.Append(nil, binary.NativeEndian, header)
	source, _ = binary.Append(source, binary.NativeEndian, syscall.Inet4Pktinfo{Spec_dst: member.Addr().As4()})
	send := func(packet []byte) {
		_, _, err := socket.WriteMsgUDPAddrPort(packet, source, victim.address())
		must(t, err)
	}
	before := victim.Stats().PacketsRefused
	send(forgedAlive(t, victim, "ghost"))
	testwait.For(t, "the packet is refused", func() bool { return victim.Stats().PacketsRefused > before })

	send(append([]byte(victim.settings.cookie), forgedAlive(t, victim, "guest")...))
	waitStatus(t, victim, "guest", Alive)
	if _, found := victim.Member("ghost"); found {
		t.Error("the forged member is listed")
	}
}

func TestPrivateNodeRejectsAnotherUsersStream(t *testing.T) {
	n := start(t, "node1")
	var conn net.Conn
	otheruser.Do(t, func() {
		var err error
		conn, err = net.Dial("tcp", n.Addr())
		must(t, err)
	})
	defer conn.Close()
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF || n.Stats().StreamsRefused != 1 {
		t.Errorf("got %v and %d refused streams, want EOF and 1", err, n.Stats().StreamsRefused)
	}
}

// A node that is slow to accept finds a caller's socket closed, unless the caller waits.
func TestStreamToAPrivateNodeStaysOpenUntilItIsRead(t *testing.T) {
	nodes := startCluster(t, "sender", "receiver")
	const streams = 200
	for range streams {
		must(t, nodes[0].dialer.SendStream(testContext(t), nodes[0].roster.Current("receiver"), wire.UserMsg(wire.MsgDirect, nil)))
	}
	if lost := nodes[1].Stats().Strangers.MuteStreams; lost > 0 {
		t.Errorf("%d of %d streams were closed before the receiver had identified them", lost, streams)
	}
}

func TestClusterIsOpenWhileItHasAnInsecureMember(t *testing.T) {
	n, open := startCluster(t, "node1", "node2")[0], start(t, "open", insecure)
	if newCookies(n.core).HasOpenMember() {
		t.Error("a cluster of private nodes counts as open")
	}
	join(t, open, n)
	testwait.For(t, "the cluster is open", newCookies(n.core).HasOpenMember)
	must(t, open.Leave(testContext(t)))
	testwait.For(t, "the cluster is private again", func() bool { return !newCookies(n.core).HasOpenMember() })
}

// The seed dials back, and hangs up immediately.
func TestPrivateNodesJoinAcrossLoopbackAddresses(t *testing.T) {
	seed := start(t, "seed")
	for i := range 10 {
		join(t, start(t, fmt.Sprint("node", i), withBind(fmt.Sprintf("127.0.0.%d:0", 80+i))), seed)
	}
}

func TestInsecureNodesOfDifferentUsersJoin(t *testing.T) {
	var theirs *Node
	otheruser.Do(t, func() { theirs = start(t, "theirs", insecure) })
	_, err := start(t, "private").Join(testContext(t), theirs.Addr())
	if other, ok := errors.AsType[*localuser.OtherError](err); !ok || other.UID != otheruser.UID {
		t.Errorf("a private node got %v, want an error about the other user", err)
	}
	ours := start(t, "ours", insecure)
	join(t, ours, theirs)
	converge(t, ours, theirs)
}

// Members keep gossiping to a node that has crashed, and any user can take over its port.
func TestPrivateNodeSendsNoPacketToAnotherUser(t *testing.T) {
	n, addr := start(t, "node1"), deadAddr(t)
	var socket net.PacketConn
	otheruser.Do(t, func() {
		listenAt(t, addr)
		var err error
		socket, err = net.ListenPacket("udp", addr)
		must(t, err)
	})
	defer socket.Close()
	message := labeled(n, []byte{wire.KindUser, 'x'})
	receives := func(from *Node, limit time.Duration) error {
		_, err := from.transport.WriteToAddress(message, memberlist.Address{Addr: addr})
		must(t, err)
		must(t, socket.SetReadDeadline(time.Now().Add(limit)))
		_, _, err = socket.ReadFrom(make([]byte, 100))
		return err
	}
	if err := receives(n, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("from a private node: got %v, want no packet", err)
	}
	must(t, receives(start(t, "node2", insecure), time.Minute))
}

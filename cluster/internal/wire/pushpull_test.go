package wire

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var peerAt = netip.MustParseAddrPort("127.0.0.1:1")

// listOf encodes a state exchange of count live nodes.
func listOf(count int, incarnation uint32) []byte {
	var entries []entry
	for i := range count {
		entries = append(entries, entry{raw: Message(0, "Name", fmt.Sprint("node", i), "Addr", "\x7f\x00\x00\x01", "Port", uint32(1),
			"Incarnation", incarnation, "Meta", string(make([]byte, 2*i)), "Vsn", "\x01\x05\x02\x00\x00\x00")[1:]})
	}
	return encodeExchange(entries, nil)
}

// The lists come from a real memberlist, which also acts as a peer that ignores the digests.
func TestShortenedExchangeSendsOnlyDifferences(t *testing.T) {
	c := memberlist.DefaultLANConfig()
	c.Name, c.BindAddr, c.BindPort, c.LogOutput, c.EnableCompression = "self", "127.0.0.1", 0, io.Discard, false
	c.ProbeInterval, c.GossipInterval, c.PushPullInterval = 0, 0, 0
	ml, err := memberlist.Create(c)
	if err != nil {
		t.Fatal(err)
	}
	defer ml.Shutdown()
	exchange := func(request []byte) []byte {
		conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", c.BindPort))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = conn.Write(request)
		reply, _ := io.ReadAll(conn)
		return reply
	}
	exchange(listOf(200, 1))
	whole := exchange(listOf(0, 0))
	request := ShortenRequest(whole, "self", peerAt)
	if len(request) > 400 {
		t.Fatalf("the request has %d bytes of %d, want at most 400", len(request), len(whole))
	}
	if !bytes.Equal(exchange(request), whole) {
		t.Error("memberlist does not answer digests with its whole list")
	}
	if entries, state := parseExchange(ShortenReply(append(whole, "state"...), request)); len(entries) != 0 || string(state) != "state" {
		t.Errorf("equal lists: got %d entries and state %q, want no entries and the state", len(entries), state)
	}
	exchange(listOf(1, 2))
	entries, _ := parseExchange(ShortenReply(exchange(request), Labeled("blue", request)))
	if len(entries) > 3*bucketSize || !slices.ContainsFunc(entries, func(e entry) bool { return string(e.name) == "node0" }) {
		t.Errorf("got %d entries, want only a few buckets, including node0's new incarnation", len(entries))
	}
	if !bytes.Equal(ShortenRequest(whole, "self", netip.MustParseAddrPort("127.0.0.1:2")), whole) || !bytes.Equal(ShortenReply(whole, listOf(1, 1)), whole) {
		t.Error("a non-member did not get the whole list")
	}
}

func FuzzShortenReply(f *testing.F) {
	whole := listOf(40, 1)
	fuzzing.Add(f, whole)
	fuzzing.Add(f, ShortenRequest(listOf(39, 1), "node0", peerAt))
	f.Fuzz(func(t *testing.T, request []byte) {
		reply := ShortenReply(whole, request[:min(len(request), RequestHead)])
		if entries, state := parseExchange(reply); entries == nil || len(state) > 0 || len(reply) > len(whole) {
			t.Fatalf("got reply %x, want a valid list no longer than the whole", reply)
		}
	})
}

func FuzzWithout(f *testing.F) {
	fuzzing.Add(f, Labeled("blue", []byte{KindCompound, 3, 0, 1, 0, 2, 0, 1, KindPing, KindAlive, 9, KindUser}))
	fuzzing.Add(f, []byte{KindAlive})
	f.Fuzz(func(t *testing.T, packet []byte) {
		alive := func(m []byte) bool { return m[0] == KindAlive }
		got, want := Without(packet, alive), slices.DeleteFunc(slices.Collect(Messages(packet)), alive)
		if slices.Contains(packet, KindChecksum) && bytes.Equal(got, packet) {
			return
		}
		if !slices.EqualFunc(slices.Collect(Messages(got)), want, bytes.Equal) {
			t.Fatalf("got %x, want the messages %x", got, want)
		}
	})
}

package mlnet

import (
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A node also sends indirect probes for other members, so the latest probe to an instance need not be the one that
// memberlist is waiting for.
func TestLateAckCarriesNumberOfWaitingProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		far, other := netip.MustParseAddrPort("127.0.0.2:7946"), netip.MustParseAddrPort("127.0.0.3:7946")
		tr := &Transport{AckTimeout: 500 * time.Millisecond, ctx: t.Context()}
		d := &tr.distances
		d.byKey = make(map[string]*distance)
		ping := func(number uint32) []byte { return wire.Message(wire.KindPing, "Node", "far", "SeqNo", number) }
		ack := func(number uint32) []byte { return wire.Message(wire.KindAck, "SeqNo", number) }

		d.noteSent(ping(1), "far", far)
		time.Sleep(time.Second)
		if d.noteReceived(ack(1), other) != nil || d.noteReceived(ack(1), far) == nil || d.noteReceived(ack(1), far) != nil {
			t.Fatal("an ack must count once, and only from the address that was probed")
		}
		d.noteSent(ping(2), "far", far)
		if tr.awaitLateAck("far") != nil {
			t.Fatal("a probe without an ack has succeeded")
		}
		d.noteSent(ping(3), "far", far)
		d.noteSent(ping(4), "far", far)
		time.AfterFunc(time.Second, func() { d.noteReceived(ack(4), far) })
		conn := tr.awaitLateAck("far")
		if conn == nil {
			t.Fatal("the late ack was not awaited")
		}
		_, _ = conn.Write(wire.Labeled("cluster", nil))
		_, _ = conn.Write(ping(3))
		answer, _ := io.ReadAll(conn)
		if number, ok := wire.ProbeNumber(answer, wire.KindAck); !ok || number != 3 {
			t.Errorf("got answer %x, want an ack for probe 3", answer)
		}
	})
}

func TestCongestedInstancesShareOneExchangeGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := new(Transport)
		d := &tr.distances
		d.byKey = map[string]*distance{"free": {}, "a": {}, "b": {}}
		stayFull := func(span time.Duration) {
			time.Sleep(span)
			d.byKey["a"].congested, d.byKey["b"].congested = time.Now(), time.Now()
		}
		want := func(key string, allowed bool, when string) {
			t.Helper()
			if d.allowExchange(key) != allowed {
				t.Errorf("%s: allowExchange(%s) = %v, want %v", when, key, !allowed, allowed)
			}
		}

		stayFull(0)
		want("free", true, "at first")
		want("a", true, "after an exchange over a free link")
		want("b", false, "after an exchange over a congested link")
		want("free", true, "after an exchange over a congested link")
		stayFull(congestedExchangeGap)
		tr.NoteExchange("a")
		want("b", false, "after an exchange that a peer started")
		stayFull(congestedExchangeGap)
		want("b", true, "after the gap")
		time.Sleep(congestedExchangeGap / 3)
		want("b", true, "when the link is free again")
	})
}

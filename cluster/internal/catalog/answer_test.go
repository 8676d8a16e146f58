package catalog

import (
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestAnswerIsSignedOnlyInASecuredCluster(t *testing.T) {
	for _, isSecured := range []bool{false, true} {
		run(t, func(f *fixture) {
			peer := record("peer", 2, 0)
			f.store(peer)
			f.catalog.HandleQuery(nil, f.request(peer, false))
			want, _ := f.own.Answer(wirefmt.ServiceQuery{Token: 7, Owner: f.Instance})
			if isSecured {
				want = append(wire.Sized(sealOf("self", wire.PurposeServices, want)), want...)
			}
			size := wire.MsgHeader + len(want)
			f.want("answer", f.takeOne(), message{peer.Key, wire.MsgAnswer, want, 0, size})
			counts := &f.catalog.Counts
			f.want("served, bytes, busy", []uint64{counts.Served.Load(), counts.ServedBytes.Load(), counts.Busy.Load()}, []int{1, size, 0})
		}, func(c *Config) { c.IsSecured = isSecured })
	}
}

func TestAnswerLargerThanAPacketUsesAStream(t *testing.T) {
	run(t, func(f *fixture) {
		peer, self := record("peer", 2, 0), *f.Roster.Self()
		self.Fetched = f.own.Services
		f.store(peer, &self)
		ask := func() message {
			sleep(time.Second)
			f.catalog.HandleQuery(nil, f.request(peer, false))
			return f.takeOne()
		}
		f.catalog.MaxPacket = ask().size
		f.want("timeout of a packet", ask().timeout, "0s")
		f.catalog.MaxPacket--
		m := ask()
		f.want("timeout of a stream", m.timeout, 2*time.Second+2*time.Second*time.Duration(m.size)/wirefmt.MaxServiceSet)
		reserved := f.reservations.take()[0]
		f.want("reserved bytes", reserved.bytes, 64<<10+f.own.Bytes)
		f.want("released", reserved.ctx.Err() != nil, true)
	})
}

func TestStreamNeedsMemory(t *testing.T) {
	run(t, func(f *fixture) {
		peer := record("peer", 2, 0)
		f.store(peer)
		f.noMemory = true
		f.want("answers", f.answers(nil, f.request(peer, true)), 0)
		f.want("busy", f.catalog.Counts.Busy.Load(), 1)
	})
}

func TestStreamsAreLimitedPerInstanceAndPerName(t *testing.T) {
	run(t, func(f *fixture) {
		streams := func(name string, instance uint64) bool {
			return f.catalog.answer(record(name, instance, 0), wirefmt.ServiceQuery{Token: 7, Owner: 1, Stream: true})
		}
		f.want("first", streams("a", 2), true)
		sleep(150*time.Millisecond - 1)
		f.want("too early", streams("a", 2), false)
		sleep(1)
		f.want("after the interval", streams("a", 2), true)

		for i := range uint64(8) {
			f.want("within the name's burst", streams("b", 10+i), true)
		}
		sleep(150*time.Millisecond - 1)
		f.want("beyond the name's burst", streams("b", 20), false)
		sleep(1)
		f.want("after the name's interval", streams("b", 21), true)
	})
}

func TestAnswerThatCannotBeSignedOrSentIsCounted(t *testing.T) {
	run(t, func(f *fixture) {
		a, b := record("a", 2, 0), record("b", 3, 0)
		f.store(a, b)
		f.sendErr = io.EOF
		f.want("attempts", f.answers(nil, f.request(a, false)), 1)
		f.sendErr, f.sealErr = nil, io.EOF
		f.want("unsigned answers", f.answers(nil, f.request(b, false)), 0)
		f.want("unsent", f.catalog.Counts.Unsent.Load(), 2)
		f.want("served", f.catalog.Counts.Served.Load(), 0)
	}, secured)
}

func TestStrangersGetNoAnswer(t *testing.T) {
	run(t, func(f *fixture) {
		peer, failed, unknown := record("peer", 2, 0), record("failed", 3, 0).With(roster.Failed), record("unknown", 4, 0)
		f.store(peer, failed)
		misdirected, _ := (&wirefmt.ServiceQuery{Token: 7, Owner: 99, From: "peer", FromInstance: 2}).Append(nil)
		f.want("unknown", f.answers(nil, f.request(unknown, true)), 0)
		f.want("failed", f.answers(nil, f.request(failed, true)), 0)
		f.want("this node", f.answers(nil, f.request(f.Roster.Self(), true)), 0)
		f.want("for an earlier instance", f.answers(nil, misdirected), 0)
		f.want("with an invalid record", f.answers([]byte("invalid"), f.request(unknown, true)), 0)
		f.want("with another node's record", f.answers(peer.Raw, f.request(unknown, true)), 0)
		f.want("counted", f.catalog.Counts.FromStrangers.Load(), 6)
	})
}

func TestAttachedRecordIsAcceptedOnlyOnAStreamOrByALeaf(t *testing.T) {
	run(t, func(f *fixture) {
		a, b, c := record("a", 2, 0), record("b", 3, 0), record("c", 4, 0)
		f.want("truncated", f.answers(nil, []byte{1}), 0)
		f.want("packet", f.answers(a.Raw, f.request(a, false)), 0)
		f.want("malformed", f.catalog.Counts.Malformed.Load(), 2)
		f.want("stream", f.answers(a.Raw, f.request(a, true)), 1)
		f.store(record("self", 1, 0, asLeaf), c)
		f.want("packet at a leaf", f.answers(b.Raw, f.request(b, false)), 1)
		f.want("the record of a listed peer is ignored", f.answers([]byte("invalid"), f.request(c, false)), 1)
	})
}

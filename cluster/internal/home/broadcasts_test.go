package home

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

func (f *fixture) broadcast(count, size int) {
	f.server.Broadcast(slices.Repeat([][]byte{make([]byte, size)}, count))
	sleep(0)
}

func (f *fixture) makeOffers() {
	f.server.Offer = func(*roster.Record) []byte { return []byte("offer") }
}

func (p *peer) messages() (msgs []string) {
	for _, body := range p.take(wire.FrameMsg) {
		_, msg := wire.CutAddressed(body)
		msgs = append(msgs, string(msg))
	}
	return msgs
}

func TestBroadcastsAndOffersGoToLeaves(t *testing.T) {
	run(t, func(f *fixture) {
		f.makeOffers()
		a, tool, m := f.connect(record("a", 2, asLeaf)), f.join(record("tool", 3, asLeaf, asObserver)), f.connect(record("m", 4))
		f.want("after the welcome", a.messages(), []string{"offer"})
		f.server.Broadcast([][]byte{[]byte("one"), []byte("two")})
		f.server.OfferToLeaves()
		sleep(heartbeat)
		f.want("leaf", a.messages(), []string{"one", "two", "offer"})
		f.want("observer and watcher", append(tool.messages(), m.messages()...), "[]")
	})
}

func TestBacklogDropsTheNewestBroadcastsAndOffersThem(t *testing.T) {
	run(t, func(f *fixture) {
		f.makeOffers()
		a := f.join(record("a", 2, asLeaf))
		for range 2 { // sending frees the whole backlog
			f.broadcast(129, 32<<10)
			msgs := a.messages()
			f.want("messages", len(msgs), 129)
			f.want("position of the offer", slices.Index(msgs, "offer"), 128)
		}
	})
}

func TestBroadcastsFillOnlyTheFreePartOfTheWindow(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.client(record("a", 2, asLeaf))
		f.progress.Store(&underlay.Progress{Pending: 32<<10 - 300})
		f.server.appendBroadcasts(nil, c, f)
		f.want("polls for an empty queue", f.polls.Load(), 0)

		overhead := 5 + len(wire.Addressed(c.Record.Key, nil))
		msg := make([]byte, 100-overhead)
		c.broadcasts.add([][]byte{msg})
		f.want("bytes", len(f.server.appendBroadcasts(make([]byte, 50), c, f)), 150)
		c.broadcasts.add([][]byte{msg, msg, msg, msg})
		f.want("bytes for the remaining credit", len(f.server.appendBroadcasts(nil, c, f)), 200)
		f.want("polls", f.polls.Load(), 1)
		f.want("bytes after the next poll", len(f.server.appendBroadcasts(nil, c, f)), 200)
	})
}

func TestFullWindowIsPolledTwicePerRoundTrip(t *testing.T) {
	const ms = time.Millisecond
	for roundTrip, poll := range map[time.Duration]time.Duration{0: 2 * ms, 40 * ms: 20 * ms, time.Second: 100 * ms} {
		run(t, func(f *fixture) {
			a := f.join(record("a", 2, asLeaf))
			f.progress.Store(&underlay.Progress{Pending: 32 << 10, RoundTrip: roundTrip})
			f.broadcast(1, 10)
			sleep(poll)
			f.progress.Store(new(underlay.Progress))
			sleep(poll - 1)
			f.want("messages before the second poll", len(a.messages()), 0)
			sleep(1)
			f.want("messages", len(a.messages()), 1)
		})
	}
}

func TestDrainWaitsUpToTwoSecondsForTheQueues(t *testing.T) {
	run(t, func(f *fixture) {
		f.join(record("a", 2, asLeaf))
		f.join(record("b", 3, asLeaf))
		f.progress.Store(&underlay.Progress{Pending: leafWindow})
		f.broadcast(3, 10)
		begun := time.Now()
		f.want("remaining", f.server.DrainBroadcasts(f.Ctx), 6)
		f.want("wait", time.Since(begun), 2*time.Second)

		sleep(time.Millisecond)
		begun = time.Now()
		f.progress.Store(new(underlay.Progress))
		f.want("remaining", f.server.DrainBroadcasts(f.Ctx), 0)
		f.want("wait", time.Since(begun), 20*time.Millisecond)
	})
}

package catalog

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestForgedAndReplayedRequestsDoNotStarveReplies(t *testing.T) {
	run(t, func(f *fixture) {
		peer := record("peer", 2, 0)
		f.store(peer)
		older, recorded := f.request(peer, false), f.request(peer, false)
		f.want("genuine", f.answers(nil, recorded), 1)
		sleep(time.Second)

		forged := wire.ParseRequest(wire.MsgQuery, recorded)
		forged.Number = 1000
		renumbered := forged.Payload()
		forged.Seal = sealOf("other", wire.PurposeRequest, forged.Signed()...)
		for name, payload := range map[string][]byte{
			"replayed": recorded, "older": older, "renumbered": renumbered, "signed by another node": forged.Payload(), "unsigned": forged.Body,
		} {
			f.want(name, f.answers(nil, payload), 0)
		}
		f.want("the next genuine request", f.answers(nil, f.request(peer, false)), 1)
		f.want("busy", f.catalog.Counts.Busy.Load(), 4)
	}, secured)
}

func TestRequestsAreNumbered(t *testing.T) {
	run(t, func(f *fixture) {
		for want := range 2 {
			payload, err := f.catalog.signRequest(wire.MsgQuery, nil)
			f.want("error", err, nil)
			f.want("number", wire.ParseRequest(wire.MsgQuery, payload).Number, want+1)
		}
	}, secured)
}

func TestEarlierInstancesOfANameShareOneLimit(t *testing.T) {
	run(t, func(f *fixture) {
		var instances []*roster.Record
		for i := range uint64(11) {
			instances = append(instances, record("peer", 2+i, 0))
		}
		f.store(instances...)
		accepted := func(from ...*roster.Record) (count int) {
			for range 20 {
				for _, r := range from {
					if f.catalog.acceptRequest(wire.Request{}, r) {
						count++
					}
				}
			}
			return count
		}
		earlier, current := instances[:10], instances[10]
		f.want("bursts", []int{accepted(earlier...), accepted(current)}, "[8 1]")
		sleep(40*time.Millisecond - 1)
		f.want("too early", accepted(instances...), 0)
		sleep(1)
		f.want("after the interval", []int{accepted(earlier...), accepted(current)}, "[1 1]")
		f.want("a name without a listed instance", accepted(record("tool", 20, 0)), 8)
	})
}

func TestRequestNumbersOfDepartedInstancesAreSwept(t *testing.T) {
	run(t, func(f *fixture) {
		a, b := record("a", 2, 0), record("b", 3, 0)
		f.store(a, b)
		recorded := f.request(a, false)
		f.answers(nil, recorded)
		const limit = 4*3 + 1024
		for i := range limit - 1 {
			f.catalog.requestsSeen[fmt.Sprint("04gone", i)] = 1
		}
		f.answers(nil, f.request(b, false))
		f.want("entries before the sweep", len(f.catalog.requestsSeen), limit+1)
		f.answers(nil, f.request(b, false))
		f.want("entries after the sweep", len(f.catalog.requestsSeen), 2)
		sleep(time.Second)
		f.want("answers to a replay", f.answers(nil, recorded), 0)
	}, secured)
}

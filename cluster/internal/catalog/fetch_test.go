package catalog

import (
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestFetchedServicesAreStoredAndCounted(t *testing.T) {
	for _, isSecured := range []bool{false, true} {
		run(t, func(f *fixture) {
			f.apply(record("a", 2, 2))
			size := f.reply("a", offering("db", ":1", "elsewhere", "tcp://192.0.2.1:1"))
			f.want("endpoint", f.Roster.Current("a").Offer("db"), ":1")
			f.want("services at other hosts", f.Roster.Elsewhere.Load(), 1)
			sleep(time.Minute)
			counts := &f.catalog.Counts
			got := []uint64{counts.Asked.Load(), counts.Learned.Load(), counts.LearnedBytes.Load(), counts.Unasked.Load(), counts.Lost.Load()}
			f.want("asked, learned, bytes, unasked, lost", got, []int{1, 1, size, 0, 0})
		}, prefetching, func(c *Config) { c.IsSecured = isSecured })
	}
}

func TestQueryIncludesTheRecordIfTheOwnerMayNotListThisNode(t *testing.T) {
	const plain, withRecord = wire.MsgQuery, wire.MsgQueryWithRecord
	for name, test := range map[string]struct {
		isSecured      bool
		owner          *roster.Record
		packet, stream byte
	}{
		"member":         {false, record("a", 2, 1), plain, plain},
		"secured member": {true, record("a", 2, 1), plain, withRecord},
		"leaf":           {true, record("a", 2, 1, asLeaf), withRecord, withRecord},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.apply(test.owner)
				m := f.takeOne()
				q := f.queryIn(m)
				f.want("packet", []any{m.kind, m.timeout, q.From, q.FromInstance, q.Owner}, []any{test.packet, "0s", "self", 1, 2})
				sleep(2500 * time.Millisecond)
				m = f.takeOne()
				f.want("stream", []any{m.kind, m.timeout > 0, f.queryIn(m).Stream}, []any{test.stream, true, true})
				f.want("lost", f.catalog.Counts.Lost.Load(), 1)
			}, prefetching, func(c *Config) { c.IsSecured = test.isSecured })
		})
	}
}

func TestQueryThatCannotBeSignedIsNotSent(t *testing.T) {
	run(t, func(f *fixture) {
		f.sealErr = io.EOF
		f.apply(record("a", 2, 1))
		f.want("messages", len(f.sent.take()), 0)
	}, prefetching, secured)
}

func TestAnswerTimeAllowsForRoundTripsAndHomes(t *testing.T) {
	run(t, func(f *fixture) {
		member, leaf := record("a", 2, 0), record("b", 3, 0, asLeaf)
		for roundTrip, want := range map[time.Duration]string{100 * time.Millisecond: "[1s 1s 2.2s]", 3 * time.Second: "[6s 6s 8s]"} {
			f.roundTrip = roundTrip
			f.want("timeouts", []time.Duration{f.catalog.answerTime(nil), f.catalog.answerTime(member), f.catalog.answerTime(leaf)}, want)
		}
	})
}

func TestInvalidAnswersAreRejected(t *testing.T) {
	for name, respond := range map[string]func(*fixture){
		"signed by another node": func(f *fixture) { f.reply("other", offering("db", ":1", "db", ":2")) },
		"outdated":               func(f *fixture) { f.reply("a", offering("db", ":1")) },
		"beyond the memory limit": func(f *fixture) {
			large := record("large", 3, 0)
			large.Fetched = roster.Services{Bytes: roster.MaxWeight}
			f.store(large)
			f.reply("a", offering("db", ":1", "db", ":2"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.apply(record("a", 2, 2))
				respond(f)
				f.want("services", f.Roster.Current("a").Fetched.Len(), 0)
				f.want("rejected", f.catalog.Counts.Rejected.Load(), 1)
			}, prefetching, secured)
		})
	}
}

func TestUnexpectedAnswersAreCounted(t *testing.T) {
	run(t, func(f *fixture) {
		answer, _ := f.own.Answer(wirefmt.ServiceQuery{Token: 7, Owner: 2})
		f.catalog.HandleAnswer(answer)
		f.want("unasked", f.catalog.Counts.Unasked.Load(), 1)
		f.catalog.HandleAnswer([]byte{1})
		f.want("malformed", f.catalog.Counts.Malformed.Load(), 1)
	})
}

func TestAnswerIsDroppedIfTheOwnerChangedMeanwhile(t *testing.T) {
	owner := record("a", 2, 1)
	for name, current := range map[string]*roster.Record{"failed": owner.With(roster.Failed), "withdrew everything": record("a", 2, 0)} {
		run(t, func(f *fixture) {
			f.store(current)
			body, _ := f.own.Answer(wirefmt.ServiceQuery{Token: 7, Owner: 2})
			f.want("error", f.catalog.storeAnswer(owner, &servicesync.Answer{Body: body}), nil)
			f.want(name, f.Roster.Current("a").Fetched.Len(), 0)
		})
	}
}

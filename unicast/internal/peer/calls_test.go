package peer

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/sp"
)

func TestSlotsAreLimitedPerClassAndOutliveTheirLink(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		l := f.connect(Calls, "a")
		take := func(topic string, want error) (release func()) {
			f.Helper()
			slot, err := l.TakeSlot(f.within(time.Second), ClassOf(topic, false), topic, 1, time.Time{})
			f.wantErr("slot for "+topic, err, want)
			return slot.Release
		}
		var release func()
		for _, topic := range []string{"orders", "$line", "$stream.x", "$topics", "$broadcast", "$other", "$outbox.x"} {
			for range testInFlight {
				release = take(topic, nil)
			}
			take(topic, ErrBusy)
		}

		l.Retire(nil)
		take("$outbox.x", sp.ErrConnectionLost)
		l = f.connect(Calls, "a")
		take("$outbox.x", ErrBusy)
		release()
		take("$outbox.x", nil)

		f.start("a")
		l = f.connect(Calls, "a")
		take("$outbox.x", nil) // the new instance has no calls in flight
	})
}

func TestEachClassGetsABulkConnectionWhileThereAreSpareOnes(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		l := f.connect(Calls, "a")
		user, outbox := l.Bulk(f.Context(), User), l.Bulk(f.Context(), Outbox)
		if user == nil || outbox == nil || user == outbox || l.OpenBulk(User) != user {
			f.Fatal("two classes did not get one bulk connection each")
		}
		if l.Bulk(f.Context(), Topics) != nil {
			f.Error("a bulk connection took the last quarter of MaxConnections")
		}

		l.NoteReply("report", largeCall+1)
		if !l.WantsBulk(User, "report", 1) || l.WantsBulk(User, "ping", 1) {
			f.Error("a large reply must move only its own topic to the bulk connection")
		}
		user.NoteReply("report", 1)
		if l.WantsBulk(User, "report", 1) {
			f.Error("a small reply did not move the topic back")
		}
	})
}

func TestEveryCancellationIsSentOrCounted(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		f.degrade(r.host, simnet.Fault{Latency: time.Millisecond}) // so that the queue fills while a batch is in flight
		for range 2 {
			for seq := range uint64(3 * maxCancels) {
				f.pool.Cancel("a", wirefmt.NewID(1, seq))
			}
			sleep(time.Second)
		}
		sent, unsent := len(slices.Concat(r.cancels.all()...))/8, int(f.pool.Counters.CancelsUnsent.Load())
		if sent < 2*maxCancels || unsent == 0 || sent+unsent != 6*maxCancels {
			f.Errorf("got %d sent and %d unsent, want some of each and %d in total", sent, unsent, 6*maxCancels)
		}
	})
}

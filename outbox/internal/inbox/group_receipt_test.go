package inbox

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"go.etcd.io/bbolt"
)

type fakeSlot struct{ freed atomic.Bool }

func (s *fakeSlot) Free() { s.freed.Store(true) }

func TestAcknowledgmentDeletesTheReceiptAndTheResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, sizedResult, Config{maxStreams: 2}), groupContext(t)
		for number := byte(1); number <= 5; number++ {
			job := newJob(number, "")
			job.Item, job.Acks = new(withResult("1", 10)), [][16]byte{{number - 1}, {99}}
			wantState(t, r.dispatch(group, job), wirefmt.AttemptHandled)
			wantEqual(t, "receipts", countReceipts(r.Inbox), 1)
			wantEqual(t, "results", len(outputKeys(r.Inbox)), 1)
		}
		wantEqual(t, "evictions", r.Stats().Forgotten, 0)
		wantState(t, r.query(newJob(100, "")), wirefmt.AttemptNotBegun)
		r.dispatch(group, newJob(6, "1"))
		r.dispatch(group, newJob(7, "1"))
		wantEqual(t, "receipts at the limit", countReceipts(r.Inbox), 2)
	})
}

func TestJobFreesItsSlotEarlyOnlyWhileTheDiskKeepsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, sizedResult, Config{}), groupContext(t)
		var number byte
		freesSlot := func(resultSize string) bool {
			slot := new(fakeSlot)
			number++
			r.dispatch(wiring.WithJobSlot(group, slot), newJob(number, resultSize))
			return slot.freed.Load()
		}
		wantEqual(t, "with a working disk", freesSlot("0"), true)
		r.breakDisk()
		freesSlot("0")
		r.repairDisk()
		wantEqual(t, "after a failed commit", freesSlot("0"), false)
		wantEqual(t, "after a successful commit", freesSlot("0"), true)

		unsynced := &r.node.limiter.(*groupMember).unsynced
		wantEqual(t, "unsynced bytes", unsynced.Load(), 0)
		unsynced.Store(255 * 64 << 10) // 255 small jobs
		wantEqual(t, "with a body and a result of 64 KiB", freesSlot("65531"), true)
		wantEqual(t, "with one more byte", freesSlot("65532"), false)
		unsynced.Add(1)
		wantEqual(t, "without capacity for a small job", freesSlot("0"), false)
	})
}

func TestReceiptsShareADelayedCommitUnlessSomethingWaitsForThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, succeed, Config{Concurrent: true})
		group := groupContext(t)
		ahead := wiring.WithJobSlot(group, new(fakeSlot))
		r.beforeCommit(func(*bbolt.Tx) error {
			time.Sleep(time.Millisecond)
			return nil
		})
		wantEqual(t, "first job", r.dispatch(ahead, newJob(1, "")).took, time.Millisecond)
		second := r.startJob(ahead, newJob(2, ""))
		wantEqual(t, "delayed job", r.dispatch(ahead, newJob(3, "")).took, 9*time.Millisecond)
		second()
		wantEqual(t, "commits", r.Stats().Commits, 2)

		delayed := r.startJob(ahead, newJob(4, ""))
		wantEqual(t, "job that keeps its slot", r.dispatch(group, newJob(5, "")).took, time.Millisecond)
		wantEqual(t, "job before it", delayed().took, time.Millisecond)
		job := newJob(6, "")
		job.Item = new(withResult("", 1))
		wantEqual(t, "job with a result", r.dispatch(ahead, job).took, time.Millisecond)
	})
}

package inbox

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
	"go.etcd.io/bbolt"
)

func TestQueryWaitsForARunningJob(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r, group, job := newReceiver(t, slowJournal, cfg), groupContext(t), newJob(1, "30s")
		r.startJob(group, job)
		wantState(t, r.dispatch(group, job), wirefmt.AttemptPending)
		got := r.query(job)
		wantState(t, got, wirefmt.AttemptPending)
		wantEqual(t, "hold", got.took, 20*time.Second)
		got = r.query(job)
		wantState(t, got, wirefmt.AttemptHandled)
		wantEqual(t, "hold", got.took, 10*time.Second)
		wantEffects(t, r.Inbox, "30s")
		wantEqual(t, "duplicates", r.Stats().Duplicates, 1)
	})
}

func TestQueryForAnEarlierInstanceReportsALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, job := newReceiver(t, journal, Config{}), newJob(1, "")
		job.Instance = 2
		wantState(t, r.query(job), wirefmt.AttemptLost)
		wantState(t, r.query(newJob(2, "")), wirefmt.AttemptNotBegun)

		r.Close()
		wantState(t, r.node.open(t, "", journal, Config{}).query(newJob(3, "")), wirefmt.AttemptLost)
	})
}

func TestQueryResolvesAFailedCommit(t *testing.T) {
	for written, want := range map[bool]wirefmt.AttemptState{false: wirefmt.AttemptLost, true: wirefmt.AttemptHandled} {
		runSimulated(t, fmt.Sprint("written=", written), func(t *testing.T) {
			r, job := newReceiver(t, journal, Config{}), newJob(1, "a")
			r.beforeCommit(func(tx *bbolt.Tx) error {
				if written {
					return errors.Join(tx.Commit(), syscall.EIO)
				}
				return syscall.EIO
			})
			wantState(t, r.dispatch(groupContext(t), job), wirefmt.AttemptPending)
			r.repairDisk()
			wantState(t, r.query(job), want)
			wantEqual(t, "has an effect", len(effects(t, r.Inbox)) == 1, written)
		})
	}
}

func TestWaitForASlotCountsTowardTheTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group, job := newReceiver(t, journal, Config{}), groupContext(t), newJob(1, "a")
		job.Item.TTL = time.Second
		wantRejection(t, r.dispatch(context.WithValue(group, wiring.SentKey{}, time.Now().Add(-time.Second)), job), wirefmt.StatusNoHandler)
		wantEqual(t, "expired", r.Stats().Expired, 1)
		wantState(t, r.dispatch(context.WithValue(group, wiring.SentKey{}, time.Now().Add(-time.Second+1)), job), wirefmt.AttemptHandled)
	})
}

func TestNumberOfSlots(t *testing.T) {
	for _, tc := range []struct {
		concurrent  bool
		limit, want int
	}{{false, 0, 1}, {false, 3, 1}, {true, 3, 3}, {true, 0, 64}} {
		runSimulated(t, fmt.Sprintf("%+v", tc), func(t *testing.T) {
			r := newReceiver(t, journal, Config{Concurrent: tc.concurrent})
			if tc.limit > 0 {
				r.node.slots = unicast.NewSlots(tc.limit)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var free int
			for ; free < 100; free++ {
				if _, err := r.node.limiter.Slots("@workers", "topic").Acquire(ctx); err != nil {
					break
				}
			}
			wantEqual(t, "slots", free, tc.want)
		})
	}
}

func TestEverySenderCountsAsForgottenOnceTooManyAre(t *testing.T) {
	m := testMember(t, new(fakeNode))
	for i := range maxEvicted + 1 {
		if got := m.mayHaveForgotten("other"); got != (i == maxEvicted) {
			t.Fatalf("got %v after evictions from %d senders", got, i)
		}
		m.noteEvictionLocked(fmt.Sprint(i))
	}
	wantEqual(t, "may have forgotten", m.mayHaveForgotten("other"), true)
}

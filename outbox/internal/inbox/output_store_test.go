package inbox

import (
	"errors"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

func TestResultWaitsInMemoryWhileTheDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, sizedResult, Config{})
		r.beforeCommit(func(tx *bbolt.Tx) error {
			if bucketOf(tx, outputBucket) != nil {
				return syscall.ENOSPC
			}
			return nil
		})
		item := withResult("7", 10)
		for range 2 {
			wantOutput(t, onlyOutput(t, r.collect(1, item)), 7, false)
		}
		wantEqual(t, "stored results", len(outputKeys(r.Inbox)), 0)

		r.breakDisk() // another kind of failure must not drop the result either
		wantRejection(t, r.collect(1, item), wirefmt.StatusBusy)
		r.repairDisk()
		wantOutput(t, onlyOutput(t, r.collect(1, item)), 7, false)
		wantEqual(t, "stored results", len(outputKeys(r.Inbox)), 1)
		wantEqual(t, "handled", r.Stats().Handled, 1)
	})
}

func TestOnlyAFullDiskSeparatesAResultFromItsWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, sizedResult, Config{})
		r.breakDisk()
		wantRejection(t, r.collect(1, withResult("7", 10)), wirefmt.StatusBusy)
		wantEqual(t, "commits", r.Stats().Commits, 1)
	})
}

func TestDamagedResultIsReportedAsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, sizedResult, Config{})
		r.collect(1, withResult("7", 10))
		r.overwrite(outputBucket, outputKeys(r.Inbox)[0], make([]byte, 30))
		wantOutput(t, onlyOutput(t, r.collect(1)), 0, true)
		wantEqual(t, "damaged", r.Stats().Damaged, 1)
	})
}

func TestResultOfAForgottenStreamIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, sizedResult, Config{})
		r.collect(1, withResult("7", 10))
		before := outputBytes(r.Inbox)
		if _, err := r.Forget(t.Context(), "front"); err != nil {
			t.Fatal(err)
		}
		wantOutput(t, onlyOutput(t, r.collect(1, withResult("8", 10))), 8, false)
		wantEqual(t, "stored bytes", outputBytes(r.Inbox), before)
	})
}

func TestOldestResultsAreEvictedToThreeQuartersOfTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, sizedResult, Config{maxOutputBytes: 8 << 10}) // a small result counts as 1 KiB
		var keys []string
		for seq := uint64(1); seq <= 9; seq++ {
			wantEqual(t, "evicted before the limit", r.Stats().Forgotten, 0)
			time.Sleep(time.Second)
			r.send("front", batchAt(seq, withResult("0", 10)))
			keys = append(keys, outputKey(watermarkKey("front", testStream), seq))
		}
		if got := outputKeys(r.Inbox); !slices.Equal(got, keys[3:]) {
			t.Errorf("got the results %q, want the last six", got)
		}
		wantEqual(t, "stored bytes", outputBytes(r.Inbox), 6<<10)
	})
}

func TestUnstoredResultsThatFitExactlyAreKept(t *testing.T) {
	r := newReceiver(t, succeed, Config{})
	buffer := make([]byte, maxUnstoredBytes/2)
	half := buffer[:len(buffer)-1-store.RecordOverhead]
	if held := r.trimUnstored(map[string][]byte{"a": half, "b": half}); held["a"] == nil || held["b"] == nil {
		t.Error("a result was dropped although both fit")
	}
	if held := r.trimUnstored(map[string][]byte{"a": half, "b": buffer[:len(half)+1]}); held["a"] == nil || held["b"] != nil {
		t.Error("want only the larger result to be dropped")
	}
	wantEqual(t, "excess in the log", r.node.log.contains("bytes=1\n"), true)
}

func TestIdleInboxNoticesThatItsDiskWorksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		r.breakDisk()
		if got := r.send("front", batchAt(1, message(""))); !errors.Is(got.err, syscall.EIO) || r.Stats().WriteError == "" {
			t.Errorf("got %v and %+v, want a write error", got.err, r.Stats())
		}
		r.repairDisk()
		time.Sleep(time.Minute)
		wantEqual(t, "write error", r.Stats().WriteError, "")
	})
}

package outbox

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

var forJobs = Config{noSync: true}

// echo returns the body as the result, and rejects the body "bad".
func echo(_ context.Context, tx *Tx, m Message) error {
	if string(m.Body) == "bad" {
		return ErrNever
	}
	tx.SetResult(m.Body)
	return nil
}

const forgotten JobState = ""

func wantJob(t *testing.T, o *Outbox, id ID, want JobState) Job {
	t.Helper()
	j, err := o.Job(id)
	if j.State != want || errors.Is(err, ErrNotFound) != (want == forgotten) {
		t.Fatalf("%v is %q, want %q: %+v, %v", id, j.State, want, j.Entry, err)
	}
	return j
}

func TestOnlyADeliveredMessageIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newNetwork(), forJobs
		cfg.KeepResults = time.Minute
		o := w.node("node1").open(t, t.TempDir(), cfg)
		slow, removed := put(t, o, "node2", "a"), put(t, o, "node2", "b")
		expired := put(t, o, "node2", "c", Options{TTL: time.Second})
		remove(t, o, removed)
		wantJob(t, o, removed, JobCancelled)
		time.Sleep(2 * time.Minute)
		wantJob(t, o, removed, forgotten)
		wantJob(t, o, expired, JobFailed)

		again, err := o.Retry(t.Context(), expired)
		if j := wantJob(t, o, expired, JobWaiting); err != nil || again == expired || j.ID != again {
			t.Errorf("%v was retried as %v and resolves to %v, want the same new ID; error %v", expired, again, j.ID, err)
		}
		var waiter sync.WaitGroup
		waiter.Go(func() {
			if j, err := o.Wait(t.Context(), expired); j.State != JobDone {
				t.Errorf("Wait = %+v, %v, want JobDone", j, err)
			}
		})
		synctest.Wait()
		w.node("node2").inbox(t, "", echo)
		waiter.Wait()
		wantJob(t, o, slow, JobDone)
		wantJob(t, o, again.successor(), forgotten)
		wantJob(t, o, ID{"node3", 1}, forgotten)

		before := o.Stats().Results
		usual := put(t, o, "node2", "d")
		flush(t, o)
		wantJob(t, o, usual, JobDone)
		if o.Stats().Results != before || len(o.watched) != 0 {
			t.Errorf("a plain message or a Wait left state behind: %+v, %v", o.Stats(), o.watched)
		}
	})
}

func TestSequenceNumberIsNotAJobID(t *testing.T) {
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), forJobs)
	places := []JobState{forgotten, JobDone, JobDone, forgotten, forgotten, JobDone, forgotten}
	for _, want := range places {
		put(t, o, "node2", "a", Options{Result: want == forgotten})
	}
	w.node("node2").inbox(t, "", echo)
	flush(t, o)
	for i, want := range places {
		wantJob(t, o, ID{"node2", uint64(i + 1)}, want)
	}
}

func TestLetterThatAnEarlierReleaseEvictedIsNotDone(t *testing.T) {
	o, id := newNetwork().node("node1").open(t, t.TempDir(), forJobs), ID{"node2", firstJobID}
	storeResult(t, o, id, jobResult{fate: fateDropped, detail: uint64(Expired), body: []byte("evicted")})
	if j := wantJob(t, o, id, JobFailed); j.Reason != Expired || j.Text != "evicted" {
		t.Errorf("got %+v, want the stored reason and text", j)
	}
}

func TestResultRequiresRequestPermission(t *testing.T) {
	w := newNetwork()
	w.policy = func(kind, _ string) bool { return kind == "outbox" }
	o, b := w.node("node1").open(t, t.TempDir(), forJobs), w.node("node2").inbox(t, "", journal)
	id := put(t, o, "node2", "with", Options{Result: true, Attempts: 1})
	put(t, o, "node2", "without", Options{Attempts: 1})
	flush(t, o)
	wantEffects(t, b, "without")
	if j := wantJob(t, o, id, JobFailed); !strings.Contains(j.Text, "allow request") {
		t.Errorf("got %+v, want a Text that mentions \"allow request\"", j)
	}
}

func TestMessageThatAnEarlierReleaseRemovedIsNotDone(t *testing.T) {
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, forJobs)
	first, removed, last := put(t, o, "node2", "a"), put(t, o, "node2", "b"), put(t, o, "node2", "c")
	remove(t, o, removed)
	o.Close()
	edit(t, dir, func(tx *bbolt.Tx) error {
		st := o.queues["node2"].state
		st.tracedFrom = 0
		return errors.Join(tx.DeleteBucket(bucketResults), tx.DeleteBucket(bucketResultTimes), tx.Bucket(bucketReceivers).Put([]byte("node2"), st.encode("node2")))
	})
	o = w.node("node1").open(t, dir, forJobs)
	w.node("node2").inbox(t, "", echo)
	flush(t, o)
	wantJob(t, o, first, JobDone)
	wantJob(t, o, removed, forgotten)
	wantJob(t, o, last, JobDone)
}

func TestResultsAreKeptForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir, cfg := newNetwork(), t.TempDir(), forJobs
		o := w.node("node1").open(t, dir, cfg)
		w.node("node2").inbox(t, "", echo)
		var ids []ID
		for range 3 {
			ids = append(ids, put(t, o, "node2", strings.Repeat("x", 1000), Options{Result: true}))
		}
		flush(t, o)
		o.Close()
		time.Sleep(24*time.Hour - time.Minute)
		o = w.node("node1").open(t, dir, cfg)
		time.Sleep(time.Minute - time.Second)
		wantJob(t, o, ids[1], JobDone)
		time.Sleep(2 * clockCheckInterval)
		wantJob(t, o, ids[2], forgotten)
		if s := o.Stats(); s.Results+s.ResultBytes != 0 {
			t.Errorf("stats = %+v, want Results and ResultBytes 0", s)
		}
	})
}

func TestIDFindsNoResultInAnotherOutbox(t *testing.T) {
	w := newNetwork()
	one, other := w.node("node1").open(t, t.TempDir(), forJobs), w.node("node3").open(t, t.TempDir(), forJobs)
	put(t, other, "node2", "b", Options{Result: true})
	wantJob(t, other, put(t, one, "node2", "a", Options{Result: true}), forgotten)
}

func TestMissingResultIsNotAnEmptyOne(t *testing.T) {
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), forJobs)
	w.node("node2").inbox(t, "", journal)
	j, err := o.Wait(t.Context(), put(t, o, "node2", "a", Options{Result: true}))
	if err != nil || j.State != JobDone || j.Result != nil || !strings.Contains(j.Text, "returned no result") {
		t.Errorf("Wait = %+v, %v, want JobDone with a nil Result and \"returned no result\"", j, err)
	}
}

func TestResultThatIsDamagedAtItsReceiverIsMissing(t *testing.T) {
	w, dir := newNetwork(), t.TempDir()
	w.fault = func(int) (lose, loseAnswer bool) { return false, true }
	o, b := w.node("node1").open(t, t.TempDir(), forJobs), w.node("node2").inbox(t, dir, echo)
	id := put(t, o, "node2", "spoilt", Options{Result: true})
	testwait.For(t, "it is handled", func() bool { return b.Stats().Handled == 1 })
	b.Close()
	corrupt(t, filepath.Join(dir, inbox.FileName), "spoilt", true)
	w.change(func() { w.fault = nil })
	w.node("node2").inbox(t, dir, echo)
	if j, err := o.Wait(t.Context(), id); j.State != JobDone || j.Result != nil || !strings.Contains(j.Text, "at node2 is damaged") {
		t.Errorf("Wait = %+v, %v, want JobDone with a nil Result and a note about the damage", j, err)
	}
}

func FuzzJobResult(f *testing.F) {
	id, sample := ID{"node2", 1}, jobResult{at: 5, topic: "t", hasResult: true, body: []byte("9")}
	fuzzing.Add(f, sample.encode(id)[store.HeaderSize:])
	f.Fuzz(func(t *testing.T, content []byte) {
		value := store.AddChecksum("ending "+id.String(), append(make([]byte, store.HeaderSize), content...))
		if e, err := decodeJobResult(id, value); err == nil && !bytes.Equal(e.encode(id), value) {
			t.Errorf("%x decodes as %+v, which encodes differently", value, e)
		}
	})
}

func TestExpiryOfAResultKeepsNewerResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newNetwork(), forJobs
		cfg.KeepResults = time.Hour
		o := w.node("node1").open(t, t.TempDir(), cfg)
		w.node("node2").inbox(t, "", echo)
		older := put(t, o, "node2", "older", Options{Result: true})
		time.Sleep(30 * time.Minute)
		newer := put(t, o, "node2", "newer", Options{Result: true})

		time.Sleep(45 * time.Minute)
		wantJob(t, o, older, forgotten)
		wantJob(t, o, newer, JobDone)

		time.Sleep(30 * time.Minute)
		wantJob(t, o, newer, forgotten)
	})
}

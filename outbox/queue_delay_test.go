package outbox

import (
	"bytes"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"
)

func delayedBy(d time.Duration) Options { return Options{At: time.Now().Add(d)} }

func TestOptionsOfAJobAreChecked(t *testing.T) {
	o := newNetwork().node("node1").open(t, t.TempDir(), forJobs)
	put(t, o, "node2", "a", Options{Key: "k"})
	for want, opts := range map[string]Options{
		"Attempts option is -1":  {Attempts: -1},
		"but must be 1 to":       {Attempts: maxAttempts + 1},
		"Once option allows one": {Once: true, Attempts: 2},
		"is more than ten years": {At: time.Unix(time.Now().UnixMilli(), 0)},
		"used for node2/1,":      {Key: "k", Result: true},
	} {
		if _, err := o.Put(t.Context(), "node2", "topic", []byte("a"), opts); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error with %q", opts, err, want)
		}
	}
}

func TestDelayedJobsCostNoCommitWhileTheyWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		o := w.node("node1").open(t, t.TempDir(), forJobs)
		b := w.node("node2").inbox(t, "", journal)
		var ids []ID
		for _, body := range []string{"a", "b", "removed", "hurried"} {
			ids = append(ids, put(t, o, "node2", body, delayedBy(time.Hour)))
		}
		before := o.Stats()
		time.Sleep(time.Hour - time.Second)
		if oldest, _ := o.Oldest(); o.Stats() != before || before.Delayed != 4 || before.Pending != 0 || !oldest.IsZero() {
			t.Errorf("stats went from %+v to %+v, want Delayed 4, Pending 0 and no change", before, o.Stats())
		}
		remove(t, o, ids[2])
		skipBackoff(t, o, ids[3])
		time.Sleep(2 * time.Second)
		wantEffects(t, b, "hurried", "a", "b")
		if s := o.Stats(); s.Delayed+s.PendingBytes != 0 {
			t.Errorf("stats = %+v, want Delayed 0 and PendingBytes 0", s)
		}
	})
}

func TestJobsThatCameDueWhileTheNodeWasDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir, at := newNetwork(), t.TempDir(), time.Now().Add(time.Hour)
		o := w.node("node1").open(t, dir, forJobs)
		stale := put(t, o, "node2", "stale", Options{At: at, TTL: time.Hour})
		patient := put(t, o, "node2", "patient", Options{At: at})
		o.Close()
		time.Sleep(30 * 24 * time.Hour)
		o = w.node("node1").open(t, dir, forJobs)
		synctest.Wait()
		wantStates(t, o, stale.String()+" expired", patient.String())
		if since := o.Receivers()[0].Oldest; !since.Equal(at) {
			t.Errorf("Oldest = %v, want %v", since, at)
		}
	})
}

func TestEachJobIsListedAndCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), forJobs)
		kinds := []Options{{}, {Result: true}, delayedBy(time.Second), delayedBy(time.Hour), {TTL: time.Second}, {TTL: time.Second, Result: true}}
		const each = listChunk/2 + 1
		want := make([]ID, 2*each*len(kinds))
		var puts sync.WaitGroup
		for i := range want {
			puts.Go(func() { want[i] = put(t, o, []string{"a", "a-b"}[i%2], "", kinds[i/2%len(kinds)]) })
		}
		puts.Wait()
		time.Sleep(time.Minute)
		slices.SortFunc(want, func(a, b ID) int { return bytes.Compare(idKey(a), idKey(b)) })

		for after := (ID{}); len(want) > 0; {
			page, err := o.List("", after, 100)
			if err != nil || !slices.EqualFunc(page, want[:min(100, len(want))], func(e Entry, id ID) bool { return e.ID == id }) {
				t.Fatalf("the page after %v has %d entries and differs from the expected IDs; error %v", after, len(page), err)
			}
			after, want = want[len(page)-1], want[len(page):]
		}
		dead := make(map[ID]bool)
		for e := range o.DeadLetters("a") {
			dead[wantJob(t, o, e.ID, JobFailed).ID] = true
		}
		counts, err := o.Counts()
		if len(dead) != 2*each || len(counts) != 2 || counts[1] != (Count{Node: "a-b", Waiting: 3 * each, Delayed: each, Dead: 2 * each}) {
			t.Errorf("got %d dead letters and the counts %+v, %v, want %d dead letters per receiver", len(dead), counts, err, 2*each)
		}
	})
}

func TestDamageAmongJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		o := w.node("node1").open(t, dir, forJobs)
		w.node("node2").inbox(t, "", echo)
		done := put(t, o, "node2", "spoilt", Options{Result: true})
		flush(t, o)
		sound, delayed := put(t, o, "node2", "sound", delayedBy(time.Minute)), put(t, o, "node2", "spoilt", delayedBy(time.Minute))
		waiting, spoilt := put(t, o, "away", "sound", Options{Result: true}), put(t, o, "away", "spoilt", Options{Result: true})
		o.Close()
		corrupt(t, filepath.Join(dir, fileName), "spoilt", true)
		edit(t, dir, func(tx *bbolt.Tx) error {
			return errors.Join(tx.DeleteBucket(bucketDue), tx.DeleteBucket(bucketJobIndex))
		})

		o = w.node("node1").open(t, dir, forJobs)
		time.Sleep(2 * time.Minute)
		wantJob(t, o, done, forgotten)
		wantJob(t, o, sound, JobDone)
		wantStates(t, o, waiting.String(), spoilt.String()+" damaged", delayed.String()+" damaged")
		if s := o.Stats(); s.Damaged != 3 || s.Delayed != 0 {
			t.Errorf("stats = %+v, want Damaged 3 and Delayed 0", s)
		}
	})
}

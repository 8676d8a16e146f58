package outbox

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

var largeResult = strings.Repeat("x", 800)

var forResults = Config{noSync: true, MaxResultBytes: 10_000}

func putForResults(t *testing.T, o *Outbox, node string, count int) (ids []ID) {
	t.Helper()
	for range count {
		ids = append(ids, put(t, o, node, largeResult, Options{Result: true}))
	}
	return ids
}

func wantResults(t *testing.T, o *Outbox, ids []ID) {
	t.Helper()
	for _, id := range ids {
		if j, err := o.Wait(t.Context(), id); string(j.Result) != largeResult {
			t.Fatalf("Wait(%v) = %+v, %v, want its result", id, j, err)
		}
	}
}

func storeResult(t *testing.T, o *Outbox, id ID, e jobResult) {
	t.Helper()
	if err := o.do(t.Context(), func(c *change) error { c.storeResult(id, e); return nil }); err != nil {
		t.Fatal(err)
	}
}

// fillWithResults runs jobs without reading their results, until Put refuses one.
func fillWithResults(t *testing.T, o *Outbox, node string) (ids []ID) {
	t.Helper()
	for range 100 {
		id, err := o.Put(t.Context(), node, "topic", []byte(largeResult), Options{Result: true})
		if err != nil {
			wantFull(t, err, fullOfResults)
			return ids
		}
		ids = append(ids, id)
		flush(t, o)
	}
	t.Fatal("unread results do not make Put fail")
	return nil
}

func TestUnreadResultsRefuseOnlyTheJobsThatWouldAddMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newNetwork(), forResults
		cfg.MaxResultBytes = 30_000
		o := w.node("node1").open(t, t.TempDir(), cfg)
		w.node("images").inbox(t, "", echo)
		w.node("payments").inbox(t, "", echo)
		unread := fillWithResults(t, o, "images")
		for range 50 {
			wantResults(t, o, putForResults(t, o, "payments", 1))
			id := put(t, o, "images", "no result", Options{Attempts: 1})
			flush(t, o)
			wantJob(t, o, id, JobDone)
		}
		if s := o.Stats(); int64(s.ResultBytes) > cfg.MaxResultBytes*11/10 {
			t.Errorf("stats = %+v, want ResultBytes near the limit", s)
		}
		wantResults(t, o, unread)
		putForResults(t, o, "images", 1)
	})
}

func TestResultsOfAcceptedJobsWaitForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		var log strings.Builder
		cfg := forResults
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		o := w.node("node1").open(t, t.TempDir(), cfg)
		ids := putForResults(t, o, "node2", 40)
		w.maxBody = 2000 // keeps the replies small too
		b := w.node("node2").inbox(t, "", echo)
		time.Sleep(time.Minute)
		if s := o.Stats(); s.Pending == 0 || s.ResultBytes > 12_000 {
			t.Errorf("stats = %+v, want waiting jobs and ResultBytes near the limit", s)
		}
		if list, _ := o.List("", ID{}, 1); len(list) == 0 || !strings.Contains(list[0].Text, "unread results") {
			t.Errorf("List = %+v, want the reason for the wait", list)
		}
		wantResults(t, o, ids)
		if s := b.Stats(); s.Handled != 40 {
			t.Errorf("inbox stats = %+v, want each job handled once", s)
		}
		o.Close()
		if strings.Count(log.String(), "unread results") != 1 {
			t.Errorf("want one warning about unread results in the log:\n%s", &log)
		}
	})
}

func TestRefusalNamesAnUnreadResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		o := w.node("node1").open(t, t.TempDir(), forResults)
		w.node("node2").inbox(t, "", echo)
		for _, id := range fillWithResults(t, o, "node2")[:3] {
			if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{Result: true}); err == nil || !strings.Contains(err.Error(), id.String()) {
				t.Fatalf("Put = %v, want an error that names %v", err, id)
			}
			wantResults(t, o, []ID{id})
			fillWithResults(t, o, "node2")
		}
	})
}

func TestWaitingWithoutReadingKeepsResultsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newNetwork(), forResults
		cfg.MaxMessage, w.maxBody = 1000, 2000
		o := w.node("node1").open(t, t.TempDir(), cfg)
		for _, id := range putForResults(t, o, "node2", 40) {
			go o.awaitJob(t.Context(), id)
		}
		w.node("node2").inbox(t, "", echo)
		time.Sleep(time.Minute)
		if s := o.Stats(); s.ResultBytes > 15_000 {
			t.Errorf("stats = %+v, want ResultBytes near the limit", s)
		}
	})
}

func TestReadsSurviveARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		o := w.node("node1").open(t, dir, forResults)
		w.node("node2").inbox(t, "", echo)
		ids := fillWithResults(t, o, "node2")
		wantResults(t, o, ids[1:])
		o.Close()

		o = w.node("node1").open(t, dir, forResults)
		if again := fillWithResults(t, o, "node2"); len(again) != len(ids)-1 {
			t.Errorf("%d jobs were accepted, want %d", len(again), len(ids)-1)
		}
		wantJob(t, o, ids[1], forgotten)
		wantResults(t, o, ids[:1])
	})
}

func TestIdleOutboxSavesReadsAfterTheirGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, id := newNetwork().node("node1").open(t, t.TempDir(), forResults), ID{"node2", firstJobID}
		storeResult(t, o, id, jobResult{hasResult: true})
		wantJob(t, o, id, JobDone)
		for _, want := range []bool{true, false} {
			storeResult(t, o, ID{"node3", firstJobID}, jobResult{})
			o.mu.Lock()
			isUnread := o.shares[unreadShare]["node2"] > 0
			o.mu.Unlock()
			if isUnread != want {
				t.Errorf("unread = %v, want %v", isUnread, want)
			}
			time.Sleep(readGrace + 2*clockCheckInterval)
			if len(o.takeReads()) > 0 {
				t.Error("the read was not saved")
			}
		}
	})
}

func TestRecordsOfTheLargestReceiverAreEvicted(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), forResults)
	finish := func(node string, seq uint64) ID {
		id := ID{node, firstJobID + seq}
		storeResult(t, o, id, jobResult{body: make([]byte, 800)})
		return id
	}
	payment, images := finish("payments", 0), []ID(nil)
	for seq := range uint64(30) {
		images = append(images, finish("images", seq))
	}
	for id, isKept := range map[ID]bool{payment: true, images[20]: false, images[21]: true} {
		if _, err := o.Job(id); (err == nil) != isKept {
			t.Errorf("Job(%v) = %v, want kept = %v", id, err, isKept)
		}
	}
}

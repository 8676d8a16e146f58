package outbox

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
)

func refusePuts(t *testing.T, o *Outbox) (resume func()) {
	resume, err := o.refusePuts(t.Context())
	if err != nil {
		t.Error(err)
	}
	return resume
}

func TestDrainRefusesOnlyNewMessages(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
	stored := put(t, o, "away", "x", Options{Key: "k"})
	first, second := refusePuts(t, o), refusePuts(t, o)
	first()
	first()
	for _, opts := range []Options{{}, {Key: "new"}, {At: time.Now().Add(time.Hour)}} {
		if _, err := o.Put(t.Context(), "away", "t", nil, opts); !errors.As(err, new(*wiring.DrainingError)) {
			t.Errorf("Put(%+v) = %v, want a DrainingError", opts, err)
		}
	}
	if again := put(t, o, "away", "x", Options{Key: "k"}); again != stored {
		t.Errorf("the repeat returned %v, want %v", again, stored)
	}
	second()
	put(t, o, "away", "y", Options{Key: "new"})
	if b := o.contents(); b != (wiring.OutboxContents{Waiting: 2}) {
		t.Errorf("contents = %+v, want only Waiting 2", b)
	}
}

func TestDrainCountsTheCommitInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
		proceed := make(chan struct{})
		stall := func() {
			go o.do(t.Context(), func(*change) error {
				<-proceed
				return nil
			})
			synctest.Wait()
		}
		stall() // so that the next two ops share a commit
		go o.Put(t.Context(), "away", "t", nil, Options{})
		synctest.Wait()
		stall()
		proceed <- struct{}{}
		synctest.Wait() // the message is admitted, but not yet committed

		counted := make(chan wiring.OutboxContents)
		go func() {
			refusePuts(t, o)
			counted <- o.contents()
		}()
		synctest.Wait()
		close(proceed)
		if b := <-counted; b.Waiting != 1 {
			t.Errorf("contents = %+v, want Waiting 1", b)
		}
	})
}

func TestBacklogCountsOnlyHandlerResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		cfg := Config{noSync: true, KeepResults: time.Minute}
		o := w.node("node1").open(t, dir, cfg)
		w.node("node2").inbox(t, "", func(_ context.Context, tx *Tx, m Message) error {
			tx.SetResult(m.Body)
			return nil
		})
		check := func(when string, want uint64) {
			if b := o.contents(); b != (wiring.OutboxContents{Results: want}) {
				t.Errorf("%s: %+v, want %d results", when, b, want)
			}
		}
		for _, opts := range []Options{{Result: true}, {Attempts: 2}, {}} {
			put(t, o, "node2", "x", opts)
		}
		flush(t, o)
		o.Close()
		check("closed", 1)
		o = w.node("node1").open(t, dir, cfg)
		check("reopened", 1)
		time.Sleep(time.Hour)
		check("expired", 0)
	})
}

package outbox

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
)

func TestBatchSizeAdaptsToHandlerSpeed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const slow, fast, size = 100, 200, 1 << 10
		w := newNetwork()
		sent, batches := 0, 0
		w.record = func(_, _ string, body []byte) { sent += len(body); batches++ }
		o := w.node("node1").open(t, t.TempDir(), Config{noSync: true})
		for range slow + fast {
			put(t, o, "node2", strings.Repeat("x", size))
		}
		w.node("node2").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
			if m.Seq <= slow {
				time.Sleep(10 * time.Millisecond)
				batches = 0
			}
			return nil
		})
		flush(t, o)
		if stored := (slow + fast) * size; sent > 3*stored || batches > 10 {
			t.Errorf("sent %d bytes for %d stored, and %d batches after the handler became fast, want at most 3 times the bytes and 10 batches", sent, stored, batches)
		}
	})
}

// A message without a listener stays queued, and List reports it as the reason why later messages wait.
func TestBlockedQueueReportsReason(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		w := newNetwork()
		o := w.node("node1").open(t, t.TempDir(), Config{noSync: true, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		b := w.node("node2").inbox(t, "", func(ctx context.Context, tx *Tx, m Message) error {
			if string(m.Body) == "typo" {
				return fmt.Errorf("%w: no listener", ErrNotNow)
			}
			return journal(ctx, tx, m)
		})
		typo := put(t, o, "node2", "typo")
		put(t, o, "node2", "good")
		time.Sleep(5 * time.Minute)
		all, err := o.List("", ID{}, 10)
		if err != nil || len(all) != 2 || all[0].Text != "not now: no listener" || all[1].Text != "behind node2/1: not now: no listener" {
			t.Errorf("List = %+v, %v, want two entries that report the missing listener", all, err)
		}
		if _, err := o.Remove(t.Context(), typo); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // no time passes
		wantEffects(t, b, "good")
		if strings.Count(log.String(), "id=node2/1 waiting=2") != 1 {
			t.Errorf("want one warning: %s", &log)
		}
	})
}

// An outdatedPeers is a directory whose nodes accept only small headers.
type outdatedPeers struct{ fakeNode }

func (outdatedPeers) IsOutdated(string) bool { return true }

func TestMessageThatAwaitsAnUpgradeReportsReason(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork()
		sender := w.node("node1")
		o, err := open(t.TempDir(), sender, outdatedPeers{sender}, Config{noSync: true, Logger: silent})
		if err != nil {
			t.Fatal(err)
		}
		defer o.Close()
		large, _ := codec.NewHeaders("token", strings.Repeat("t", 2000))
		if _, err := o.Put(codec.WithHeaders(t.Context(), large), "node2", "topic", nil, Options{}); err != nil {
			t.Fatal(err)
		}
		w.node("node2").inbox(t, "", journal)
		time.Sleep(time.Minute)
		all, err := o.List("", ID{}, 10)
		if err != nil || len(all) != 1 || !strings.HasPrefix(all[0].Text, "the headers are 2005 bytes") {
			t.Errorf("List = %+v, %v, want one entry whose reason begins with the headers", all, err)
		}
	})
}

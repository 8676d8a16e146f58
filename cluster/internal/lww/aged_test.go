package lww

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

const year = 365 * 24 * time.Hour

// agedPair returns two nodes with correct clocks and a maximum age of worldAge.
func agedPair(t *testing.T) (w *world, a, b *node) {
	w, a, b = &world{T: t, clock: newClock(), kind: "aged"}, new(node), new(node)
	w.open(a, worldAge)
	w.open(b, worldAge)
	return w, a, b
}

func (w *world) wantWarning(text string) {
	w.Helper()
	if !strings.Contains(fmt.Sprint(w.warnings), text) {
		w.Fatalf("the warnings %q lack %q", w.warnings, text)
	}
	w.warnings = nil
}

// withAndWithoutRestart runs test twice: once with a restart function that does nothing, and once with one that
// reloads the node from disk.
func withAndWithoutRestart(t *testing.T, test func(w *world, a, b *node, restart func(*node))) {
	t.Run("running", func(t *testing.T) {
		w, a, b := agedPair(t)
		test(w, a, b, func(*node) {})
	})
	t.Run("restarted", func(t *testing.T) {
		w, a, b := agedPair(t)
		test(w, a, b, func(n *node) {
			n.save()
			w.open(n, worldAge)
		})
	})
}

func TestClockStepBackDoesNotReviveExpiredKeys(t *testing.T) {
	for _, step := range []time.Duration{time.Second, worldAge, 60 * year} {
		withAndWithoutRestart(t, func(w *world, a, b *node, restart func(*node)) {
			change := must(set(a, "expired", "1"))
			a.save()
			merge(b, change)
			w.advance(worldAge - MinAge)
			wantValues(w.T, a, "expired:1")
			w.advance(MinAge)
			wantValues(w.T, a, "")

			a.skew = -step
			restart(a)
			merge(a, change, b.Snapshot())
			merge(b, must(set(a, "new", "2")))
			wantValues(w.T, a, "new:2")
			wantValues(w.T, b, "new:2")
			w.advance(worldAge + worldAge/50)
			wantValues(w.T, a, "")
		})
	}
}

func TestClockThatWasFarAheadRecovers(t *testing.T) {
	withAndWithoutRestart(t, func(w *world, a, b *node, restart func(*node)) {
		merge(a, must(set(b, "kept", "1")), must(set(b, "deleted", "1")))
		w.advance(time.Second)
		a.skew = year
		w.maintain(a)
		repair(a, b)
		w.wantWarning("expired before it arrived")
		must(set(a, "own", "2"))
		must(a.Delete("deleted"))
		if err := b.Merge(a.Snapshot()); !errors.As(err, new(futureError)) {
			w.Fatalf("merging writes stamped next year: got %v, want a futureError", err)
		}
		wantValues(w.T, b, "deleted:1 kept:1")

		a.skew = 0
		restart(a)
		for i := 0; i < 5 && a.Replica.(*Aged).Maintain().Fetch; i++ {
			repair(a, b)
		}
		w.wantWarning("this node's clock was ahead")
		restart(a)
		repair(b, a)
		wantValues(w.T, a, "kept:1 own:2")
		wantValues(w.T, b, "kept:1 own:2")
		w.advance(worldAge)
		wantValues(w.T, a, "")
	})
}

func TestWriteOfASlowClockIsReported(t *testing.T) {
	w, a, b := agedPair(t)
	a.skew = -time.Hour
	w.open(a, worldAge)
	merge(b, must(set(a, "k", "v")))
	w.wantWarning("expired before it arrived")
	repair(b, a)
	w.wantWarning("expired before it arrived")
}

func TestSteadyExpiryNeedsNoRepair(t *testing.T) {
	w, a, b := agedPair(t)
	b.skew = 3 * time.Second
	const seconds = 2000
	differing := 0
	for i := range seconds {
		w.advance(time.Second)
		merge(b, must(set(a, fmt.Sprint(i%620), "v"))) // some writes replace a key that has just expired
		merge(a, must(set(b, fmt.Sprint("once", i), "v")))
		w.maintain(a)
		w.maintain(b)
		if bytes.Equal(a.Summary(), b.Summary()) {
			continue
		}
		differing++
		if size := max(len(a.Diff(b.Summary())), len(b.Diff(a.Summary()))); size > 1+8 {
			t.Fatalf("after %d s a repair has %d bytes, want at most 9", i, size)
		}
	}
	if differing > seconds/20 || len(w.warnings) > 0 {
		t.Errorf("the summaries differ in %d of %d seconds with warnings %q, want at most 5%% and no warnings", differing, seconds, w.warnings)
	}
	w.advance(worldAge + worldAge/8)
	if m := a.Replica.(*Aged); !m.Maintain().Forgotten || m.Summary() != nil || m.held != 0 || m.Size() != 0 {
		t.Errorf("%d bytes are still held, want an empty map", m.held)
	}
}

func TestDifferentAgesNeedNoRepair(t *testing.T) {
	w, short, long := agedPair(t)
	w.open(long, 4*worldAge)
	for i := range 3000 {
		w.advance(time.Second)
		merge(long, must(set(short, fmt.Sprint("short", i), "v")))
		merge(short, must(set(long, fmt.Sprint("long", i), "v")))
		w.maintain(short)
		w.maintain(long)
	}
	if !bytes.Equal(short.Summary(), long.Summary()) || short.Len() != 600+2400 || len(w.warnings) > 0 {
		t.Errorf("got %d and %d keys with warnings %q, want 3000 each, equal summaries and no warnings", short.Len(), long.Len(), w.warnings)
	}
}

func TestWriteLastsAsLongAsWhatItReplaces(t *testing.T) {
	w, a, b := agedPair(t)
	long := new(node)
	w.open(long, year)
	must(set(long, "deleted", "1"))
	must(set(long, "replaced", "1"))
	repair(a, long)
	repair(b, long)
	must(set(b, "deleted", "2"))
	must(set(b, "deleted", "3"))
	must(set(b, "replaced", "3"))
	w.advance(time.Second)
	must(a.Delete("deleted"))
	must(set(a, "replaced", "2"))

	w.advance(year - time.Minute)
	w.maintain(a)
	repair(a, long)
	repair(a, b)
	wantValues(t, a, "replaced:2")
	w.advance(time.Minute)
	wantValues(t, a, "")
}

package outbox

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// forward stores a message on behalf of origin. It addresses a node, because deduplication works the same for groups.
func forward(t *testing.T, o *Outbox, origin string, session, number, floor uint64) (ID, error) {
	extra := wiring.PutOptions{Origin: origin, Request: wiring.PutRequest{Session: session, Number: number, Floor: floor}}
	return o.putWith(t.Context(), "away", "job", []byte("x"), Options{Attempts: 1}, extra)
}

func TestRepeatedRequestStoresOneJob(t *testing.T) {
	host, dir := newNetwork().node("host"), t.TempDir()
	o := host.open(t, dir, Config{})
	first, err := forward(t, o, "web1 1a", 7, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	wantFirst := func(when string) {
		t.Helper()
		if id, err := forward(t, o, "web1 2b", 7, 1, 1); id != first {
			t.Errorf("%s: got %v, %v; want %v", when, id, err, first)
		}
	}
	wantFirst("with a renewed certificate")
	for origin, session := range map[string]uint64{"web2": 7, "web1": 8} {
		if id, err := forward(t, o, origin, session, 1, 1); err != nil || id == first {
			t.Errorf("session %d of %s: got %v, %v, want a new ID", session, origin, id, err)
		}
	}

	o.Close()
	o = host.open(t, dir, Config{MaxBytes: 1})
	wantFirst("after a restart, with a full outbox")
	o.Close()
	o = host.open(t, dir, Config{})
	if _, err := o.Remove(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	wantFirst("after a cancellation")

	if _, err := forward(t, o, "web1", 7, 2, 2); err != nil {
		t.Fatal(err)
	}
	if id, err := forward(t, o, "web1", 7, 1, 1); !errors.Is(err, errRequestAbandoned) {
		t.Errorf("late duplicate: got %v, %v, want errRequestAbandoned", id, err)
	}
}

func TestRequestRecordsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("host").open(t, t.TempDir(), Config{Logger: slog.New(slog.DiscardHandler)})
		wantRecords := func(want int) {
			t.Helper()
			got := 0
			_ = o.store.View(func(tx *bbolt.Tx) error {
				for range store.Pairs(tx.Bucket(bucketRequests), nil) {
					got++
				}
				return nil
			})
			if got != want {
				t.Errorf("there are %d records, want %d", got, want)
			}
		}
		for n := range uint64(20) {
			forward(t, o, "web1", 0, n+1, n+1)
		}
		wantRecords(2)
		for session := range uint64(2 * maxOriginSessions) {
			forward(t, o, "web1", session+1, 1, 1)
		}
		wantRecords(2 * maxOriginSessions)
		time.Sleep(sessionRetention + time.Second)
		forward(t, o, "web2", 1, 1, 1)
		wantRecords(2)
	})
}

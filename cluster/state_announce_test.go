package cluster

import (
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// A lockedCounter is a state that only grows, and whose writer holds its lock while it announces a change.
type lockedCounter struct {
	mu    await.Mutex // lets simulated time advance
	value byte
}

func (c *lockedCounter) Snapshot() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return []byte{c.value}
}

func (c *lockedCounter) Merge(b []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.value = max(c.value, b[0])
	return nil
}

func TestAnnounceWorksWhileTheStateIsLocked(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "a"), start(t, "b")
		var here, there lockedCounter
		shared, errA := a.Share("counter", &here)
		_, errB := b.Share("counter", &there)
		_, errJoin := b.Join(t.Context(), a.Addr())
		if err := errors.Join(errA, errB, errJoin, shared.Synced(t.Context())); err != nil {
			t.Fatal(err)
		}

		here.mu.Lock()
		time.Sleep(time.Minute) // the node's own snapshots now wait for the lock
		// Together, the changes exceed MaxState, at which Send takes a snapshot.
		for range 2 * MaxState >> 20 {
			here.value++
			change := make([]byte, 1<<20)
			change[0] = here.value
			if err := shared.Announce(change); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
		}
		if got := there.Snapshot()[0]; got != here.value {
			t.Errorf("the peer has %d while the lock is held, want %d", got, here.value)
		}
		if err := shared.Announce(make([]byte, MaxState+1)); !errors.As(err, new(*codec.LimitError)) {
			t.Errorf("an oversized change: got %v, want a LimitError", err)
		}
		here.mu.Unlock()

		if err := errors.Join(shared.Close(), shared.Announce([]byte{1})); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}

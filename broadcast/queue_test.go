package broadcast

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// A sender that overloads the handler leaves a quarter of the queue and of the waiting slots free, so other senders
// are unaffected.
func TestOneSenderCannotFillTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		step := make(chan struct{})
		a := newNetwork(t).add("a", HandlerFunc(func(context.Context, Message) error { <-step; return nil }), Config{})
		accept := func(from string, seq int) chan error {
			done := make(chan error, 1)
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				_, err := a.all.accept(ctx, from, broadcastFrom(t, from, 7, uint64(seq), "reliable"))
				done <- err
			}()
			synctest.Wait()
			return done
		}
		const queued, waiting = maxQueued / 4 * 3, maxWaiting / 4 * 3
		for i := range 1 + queued + 10 { // the first message is in the handler
			a.post(gossipFrom(t, "loud", 7, uint64(i+1), "hint"))
			synctest.Wait()
		}
		var all []chan error
		for i := range waiting {
			all = append(all, accept("loud", i+1))
		}
		if s, _ := status(<-accept("loud", waiting+1)); s != codec.StatusBusy {
			t.Errorf("one more message got %v, want StatusBusy", s)
		}
		if s := a.all.Stats(); s.QueueMessages != queued || s.QueueWaiting != waiting || s.Dropped != 10 || s.Busy != 1 {
			t.Errorf("got stats %+v, want %d queued, %d waiting, 10 dropped and 1 busy", s, queued, waiting)
		}

		a.post(gossipFrom(t, "quiet", 8, 1, "hint"))
		all = append(all, accept("quiet", 1))
		if s := a.all.Stats(); s.QueueMessages != queued+2 || s.QueueWaiting != waiting || s.Dropped != 10 {
			t.Errorf("with another sender: got stats %+v, want two more queued and nothing else changed", s)
		}
		close(step)
		for _, done := range all {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		synctest.Wait()
		if n := len(a.all.queue.from); n != 0 {
			t.Errorf("got %d remembered senders, want 0", n)
		}
	})
}

package broadcast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func broadcastFrom(t testing.TB, from string, instance, seq uint64, body string) []byte {
	return encode(t, wirefmt.Envelope{Kind: codec.KindBroadcast, ID: wirefmt.NewID(instance, seq), From: from, Topic: "t", Body: []byte(body)})
}

func status(err error) (wirefmt.Status, bool) {
	var s interface{ ReplyStatus() wirefmt.Status }
	if errors.As(err, &s) {
		return s.ReplyStatus(), true
	}
	return 0, false
}

// Invalid messages are rejected as malformed. One case is an envelope whose sender differs from the name that unicast
// reports.
func TestAcceptRefuses(t *testing.T) {
	a := newNetwork(t).add("a", nil, Config{MaxMessage: 100})
	tests := map[string][]byte{
		"somebody else's name": broadcastFrom(t, "y", 7, 1, "b"),
		"gossip":               gossipFrom(t, "x", 7, 1, "b"),
		"noise":                []byte("noise"),
		"too large":            broadcastFrom(t, "x", 7, 1, strings.Repeat("b", 101)),
		"own instance":         broadcastFrom(t, "x", a.instance, 1, "b"),
	}
	for name, payload := range tests {
		t.Run(name, func(t *testing.T) {
			before := a.all.Stats().Malformed
			_, err := a.all.accept(t.Context(), "x", payload)
			if s, ok := status(err); !ok || s != wirefmt.StatusMalformed {
				t.Errorf("got %v, want StatusMalformed", err)
			}
			if a.all.Stats().Malformed != before+1 {
				t.Error("Malformed was not incremented")
			}
		})
	}
	if got := a.got.bodies(); got != nil {
		t.Errorf("handled %q, want nothing", got)
	}
}

// The handler runs once. A duplicate gets the same result as the original, whether it arrives during or after that run.
func TestDuplicatesAreAnsweredAlike(t *testing.T) {
	for _, answer := range []error{nil, errors.New("no")} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			release := make(chan struct{})
			var calls atomic.Int64
			a := n.add("a", HandlerFunc(func(context.Context, Message) error {
				calls.Add(1)
				<-release
				return answer
			}), Config{})
			payload := broadcastFrom(t, "x", 7, 1, "b")
			errs := make(chan error)
			for range 3 {
				go func() {
					_, err := a.all.accept(context.Background(), "x", payload)
					errs <- err
				}()
			}
			synctest.Wait()
			close(release)
			for range 3 {
				if err := <-errs; err != answer {
					t.Errorf("got %v, want %v", err, answer)
				}
			}
			if _, err := a.all.accept(context.Background(), "x", payload); err != answer {
				t.Errorf("later duplicate: got %v, want %v", err, answer)
			}
			if s := a.all.Stats(); calls.Load() != 1 || s.ReliableReceived != 1 || s.ReliableDuplicates != 3 {
				t.Errorf("got %d calls and stats %+v, want 1 call, 1 received and 3 duplicates", calls.Load(), s)
			}
		})
	}
}

// A message that expires in the queue is not handled, and may be sent again.
func TestExpiredInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		release := make(chan struct{})
		var seen recorder
		a := n.add("a", HandlerFunc(func(ctx context.Context, m Message) error {
			<-release
			return seen.HandleBroadcast(ctx, m)
		}), Config{})
		go a.all.accept(context.Background(), "x", broadcastFrom(t, "x", 7, 1, "first"))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := a.all.accept(ctx, "x", broadcastFrom(t, "x", 7, 2, "second"))
		if s, _ := status(err); s != wirefmt.StatusBusy || err.Error() != "not started before the deadline" {
			t.Errorf("got %v, want StatusBusy because it did not start before the deadline", err)
		}
		close(release)
		synctest.Wait()
		if got := seen.bodies(); !slices.Equal(got, []string{"first"}) {
			t.Errorf("handled %q, want only first", got)
		}
		if s := a.all.Stats(); s.Expired != 1 || s.Dropped != 0 {
			t.Errorf("got stats %+v, want Expired 1 and Dropped 0", s)
		}
		if _, err := a.all.accept(context.Background(), "x", broadcastFrom(t, "x", 7, 2, "second")); err != nil {
			t.Error(err)
		}
		if got := seen.bodies(); !slices.Equal(got, []string{"first", "second"}) {
			t.Errorf("handled %q, want first and second", got)
		}
	})
}

// If one copy of a queued message expires, the message is withdrawn, and every copy is answered as busy.
func TestExpiredForCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		release := make(chan struct{})
		var seen recorder
		a := n.add("a", HandlerFunc(func(ctx context.Context, m Message) error {
			<-release
			return seen.HandleBroadcast(ctx, m)
		}), Config{})
		go a.all.accept(context.Background(), "x", broadcastFrom(t, "x", 7, 1, "first"))
		synctest.Wait()
		second := broadcastFrom(t, "x", 7, 2, "second")
		patient := make(chan error, 1)
		go func() {
			_, err := a.all.accept(context.Background(), "x", second)
			patient <- err
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, hasty := a.all.accept(ctx, "x", second)
		for _, err := range []error{hasty, <-patient} {
			if s, _ := status(err); s != wirefmt.StatusBusy {
				t.Errorf("got %v, want StatusBusy", err)
			}
		}
		again := make(chan error, 1)
		// Resend the message while its expired job is still in the queue.
		go func() {
			_, err := a.all.accept(context.Background(), "x", second)
			again <- err
		}()
		synctest.Wait()
		close(release)
		if err := <-again; err != nil {
			t.Error(err)
		}
		if got := seen.bodies(); !slices.Equal(got, []string{"first", "second"}) {
			t.Errorf("handled %q, want first and second", got)
		}
		if s := a.all.Stats(); s.Expired != 1 || s.Handled != 2 {
			t.Errorf("got stats %+v, want Expired 1 and Handled 2", s)
		}
	})
}

// A message whose handler has started is not withdrawn when its sender gives up. The answer is a timeout, not a
// refusal.
func TestExpiredInTheHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a := n.add("a", HandlerFunc(func(ctx context.Context, m Message) error {
			time.Sleep(time.Minute)
			return nil
		}), Config{})
		hint(a.all, "x", "makes the next message wait for the worker")
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute+time.Second)
		defer cancel()
		payload := broadcastFrom(t, "x", 7, 1, "b")
		if _, err := a.all.accept(ctx, "x", payload); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want context.DeadlineExceeded", err)
		} else if s, ok := status(err); ok {
			t.Errorf("got status %v, want none", s)
		}
		if _, err := a.all.accept(context.Background(), "x", payload); err != nil {
			t.Errorf("duplicate: %v", err)
		}
		if s := a.all.Stats(); s.Handled != 2 || s.Expired != 0 {
			t.Errorf("got stats %+v, want Handled 2 and Expired 0", s)
		}
	})
}

// A limited number of reliable messages may exceed the queue's limit in bytes. Beyond that, the sender with the most
// queued data is refused.
func TestReliableOverflow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		step := make(chan struct{})
		a := n.add("a", HandlerFunc(func(context.Context, Message) error { <-step; return nil }), Config{})
		big := strings.Repeat("x", 1<<20)
		accept := func(ctx context.Context, seq uint64, body string) chan error {
			done := make(chan error, 1)
			go func() {
				from := fmt.Sprint("x", seq)
				_, err := a.all.accept(ctx, from, broadcastFrom(t, from, 7, seq, body))
				done <- err
			}()
			synctest.Wait()
			return done
		}
		var handled []chan error
		// One message is in the handler and seven are queued. An eighth does not fit, because topics count toward the
		// queue's 8 MiB.
		for seq := range uint64(8) {
			handled = append(handled, accept(context.Background(), seq, big))
		}
		if s := a.all.Stats(); s.QueueMessages != 7 || s.QueueWaiting != 0 {
			t.Fatalf("got stats %+v, want 7 queued and none waiting", s)
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		hasty := accept(ctx, 100, big)
		patient := accept(context.Background(), 101, big)
		if s := a.all.Stats(); s.QueueWaiting != 2 {
			t.Fatalf("got stats %+v, want 2 waiting", s)
		}
		time.Sleep(time.Second)
		if s, _ := status(<-hasty); s != wirefmt.StatusBusy {
			t.Error("the expired message was not answered with StatusBusy")
		}
		if s := a.all.Stats(); s.Expired != 1 || s.Busy != 0 {
			t.Errorf("got stats %+v, want Expired 1 and Busy 0", s)
		}
		close(step)
		for _, done := range append(handled, patient) {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}

		step = make(chan struct{})
		defer close(step)
		var replies []chan error
		for i := range uint64(1 + maxWaiting) { // the first message is in the handler
			replies = append(replies, accept(context.Background(), 200+i, big[:40<<10+i]))
		}
		if s, _ := status(<-accept(context.Background(), 998, big)); s != wirefmt.StatusBusy {
			t.Error("the largest message was not answered with StatusBusy")
		}
		if small := accept(context.Background(), 999, "small"); len(small) > 0 {
			t.Errorf("the small message got %v, want it to wait", <-small)
		}
		if s, _ := status(<-replies[maxWaiting]); s != wirefmt.StatusBusy {
			t.Error("the message that lost its place was not answered with StatusBusy")
		}
		if s := a.all.Stats(); s.Busy != 2 || s.Dropped != 0 {
			t.Errorf("got stats %+v, want Busy 2 and Dropped 0", s)
		}
	})
}

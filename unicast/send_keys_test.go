package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func TestKeyedRetryIsNotSentToARestartedReceiver(t *testing.T) {
	for name, request := range map[string]requestFunc{"blocking": byRequest, "asynchronous": byStart} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			var handled tally
			m := w.listen(t, "node1", nil, unicast.Config{})
			start := func(h unicast.Handler) *unicast.Messenger {
				there := w.listen(t, "node2", h, unicast.Config{})
				synctest.Wait()
				if err := m.Send(within(t), "node2", "t", nil, unicast.Idempotent); err != nil { // Start needs a connection
					t.Fatal(err)
				}
				return there
			}
			call := func(o wiring.CallOptions) error {
				result, _ := request(t, t.Context(), m, "node2", o.Key, time.Minute, o)
				return (<-result).err
			}
			paid, rejected := wiring.CallOptions{Key: "paid"}, wiring.CallOptions{Key: "rejected"}
			there := start(on(func(ctx context.Context, msg unicast.Message) ([]byte, error) {
				if string(msg.Body) == rejected.Key {
					return nil, unicast.ErrBusy
				}
				return handled.Handle(ctx, msg)
			}))
			if err := call(paid); err != nil {
				t.Fatal(err)
			}
			wantFailure(t, call(rejected), unicast.NotDelivered)
			there.Close()
			start(&handled)

			for range 2 {
				if err := wantFailure(t, call(paid), unicast.Unknown, unicast.ErrForgotten); !strings.Contains(err.Error(), "has restarted") {
					t.Errorf("got %v, want the reason", err)
				}
			}
			if err := call(rejected); err != nil || handled.of(paid.Key) != 1 {
				t.Errorf("got %v and %d payments, want nil and 1", err, handled.of(paid.Key))
			}
			paid.Idempotent = true
			if err := call(paid); err != nil || handled.of(paid.Key) != 2 {
				t.Errorf("Idempotent: got %v and %d payments, want nil and 2", err, handled.of(paid.Key))
			}
		})
	}
}

func TestKeyedCallWaitsForARestartingReceiver(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		m, there := w.listen(t, "node1", nil, unicast.Config{}), w.listen(t, "node2", echo, unicast.Config{})
		if err := m.Send(within(t), "node2", "", nil); err != nil {
			t.Fatal(err)
		}
		w.node("node2") // the sender's next attempt may still address the old instance
		go there.Shutdown(within(t))
		result := make(chan error)
		go func() { result <- m.Send(within(t), "node2", "", nil, unicast.Key("k")) }()
		time.Sleep(time.Second)
		w.listen(t, "node2", echo, unicast.Config{})
		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}

func TestKeyedRetryIsNotSentToANewOwner(t *testing.T) {
	for _, sender := range []string{"front", "w1"} {
		runSimulated(t, sender, func(t *testing.T) {
			w := newWorld()
			var handled tally
			m := listen(t, grouped{w.node("w1")}, &handled, unicast.Config{})
			if sender != "w1" {
				m = listen(t, grouped{w.node(sender)}, nil, unicast.Config{})
			}
			pay := func(owner int) error {
				return m.Send(within(t), "@workers", "", fmt.Append(nil, owner), unicast.Key(fmt.Sprint(owner)), unicast.Owner(fmt.Sprint(owner)))
			}
			const owners = 20
			for i := range owners {
				if err := pay(i); err != nil {
					t.Fatal(err)
				}
			}
			listen(t, grouped{w.node("w2")}, &handled, unicast.Config{})
			synctest.Wait()
			moved := 0
			for i := range owners {
				err := pay(i)
				if owner, _ := m.OwnerOf("@workers", fmt.Sprint(i)); owner == "w2" {
					moved++
					wantFailure(t, err, unicast.Unknown, unicast.ErrForgotten)
				} else if err != nil {
					t.Error(err)
				}
				if n := handled.of(fmt.Sprint(i)); n != 1 {
					t.Errorf("message %d was handled %d times", i, n)
				}
			}
			if moved == 0 {
				t.Error("no owner has changed")
			}
		})
	}
}

func TestNewKeysAreRefusedAtTheLimit(t *testing.T) {
	small := unicast.Config{MaxKeys: 2}
	for name, c := range map[string]struct{ sender, receiver unicast.Config }{"sent": {sender: small}, "received": {receiver: small}} {
		for _, to := range []string{"w1", "@workers"} {
			runSimulated(t, name+" "+to, func(t *testing.T) {
				w := newWorld()
				var handled tally
				listen(t, grouped{w.node("w1")}, polling(slotted{&handled, nil}), c.receiver)
				m := listen(t, grouped{w.node("front")}, nil, c.sender)
				send := func(key string) error {
					options := []unicast.CallOption{unicast.Key(key)}
					if to != "w1" {
						options = append(options, unicast.Owner("o"))
					}
					return m.Send(t.Context(), to, "t", []byte(key), options...)
				}
				if err := errors.Join(send("a"), send("b")); err != nil {
					t.Fatal(err)
				}
				time.Sleep(9 * time.Minute)
				refusal := send("c")
				if failure, ok := errors.AsType[*unicast.Error](refusal); ok && to != "w1" && failure.Outcome == unicast.Unknown {
					// A busy owner is asked until the deadline, which may pass while an attempt is in transit.
					wantFailure(t, refusal, unicast.Unknown, context.DeadlineExceeded)
				} else if err := wantFailure(t, refusal, unicast.NotDelivered, unicast.ErrBusy); !strings.Contains(err.Error(), name+" its limit of 2") {
					t.Errorf("got %v, want the limit", err)
				}
				if err := send("a"); err != nil || handled.of("a") != 1 {
					t.Errorf("a known key: got %v and %d runs, want nil and 1", err, handled.of("a"))
				}
				time.Sleep(time.Minute)
				if err := send("c"); err != nil || handled.of("c") != 1 {
					t.Errorf("after ten minutes: got %v and %d runs, want nil and 1", err, handled.of("c"))
				}
			})
		}
	}
}

func TestRetryLearnsThatItsReplyWasEvicted(t *testing.T) {
	const size = 14 << 20
	reply, runs := make([]byte, size), 0
	m := newWorld().listen(t, "node1", on(func(context.Context, unicast.Message) ([]byte, error) {
		runs++
		return reply, nil
	}), unicast.Config{MaxMessage: size})
	for i := range 5 {
		if _, err := m.Request(within(t), "node1", "", nil, unicast.Key(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
	}
	_, err := m.Request(within(t), "node1", "", nil, unicast.Key("0"))
	if wantFailure(t, err, unicast.Unknown, unicast.ErrNoResult); !strings.Contains(err.Error(), "was handled") || runs != 5 {
		t.Errorf("got %v after %d runs, want the outcome after 5", err, runs)
	}
}

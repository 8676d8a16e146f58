package hub

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestPrintModes(t *testing.T) {
	for mode, want := range map[Print]string{
		PrintOff:      "",
		PrintTerminal: "send default,push default,broadcast default,outbox default",
		PrintOn:       "send default,push default,broadcast default,outbox default,send t,push t,broadcast t,outbox t",
	} {
		w := newTestHub()
		w.mode = mode
		var handled []string
		for _, topic := range []string{api.DefaultTopic, "t"} {
			for _, kind := range []string{api.KindSend, api.KindRequest, api.KindPush, api.KindBroadcast, api.KindOutbox} {
				err := w.deliver(newMessage(t.Context(), api.Message{Kind: kind, Topic: topic, Body: []byte(topic)})).err
				if err == nil {
					handled = append(handled, kind+" "+topic)
				} else if !errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("mode %d, %s %s: got %v, want nil or ErrNoListener", mode, kind, topic, err)
				}
				if predicted := w.Check(kind, "", topic); (predicted == nil) != (err == nil) {
					t.Errorf("mode %d, %s %s: Check returned %v, but the delivery returned %v", mode, kind, topic, predicted, err)
				}
			}
		}
		if strings.Join(handled, ",") != want || !slices.Equal(handled, w.printedLines()) {
			t.Errorf("mode %d: handled %q, printed %q, want %s", mode, handled, w.printedLines(), want)
		}
	}
}

// Printing must not take a message from a worker that could handle it later or on another node.
func TestWhatPrintingHandles(t *testing.T) {
	const stored, direct, toTag, toGroup = "outbox ", "send ", "send @role=web", "send @g"
	for name, c := range map[string]struct {
		listener *api.ListenOptions // nil: the agent prints
		want     []string
	}{
		"the agent":           {nil, []string{stored, direct}},
		"no topic":            {&api.ListenOptions{}, []string{direct}},
		"no topic in a group": {&api.ListenOptions{Groups: []string{"@g"}}, []string{direct, toGroup}},
		"a topic":             {&api.ListenOptions{Topics: []string{"t"}}, []string{stored, direct, toTag}},
		"every topic":         {&api.ListenOptions{Topics: []string{"*"}}, []string{stored, direct, toTag}},
		"no answers":          {&api.ListenOptions{Topics: []string{"t"}, NoAnswers: true}, []string{direct, toTag}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestHub()
			w.member = fakeMembership{}
			defer w.Close()
			seen := 0
			if c.listener != nil {
				w.mode = PrintOff
				w.attach(t.Context(), *c.listener, func(ev api.ListenerEvent) *api.Answer {
					if ev.Message != nil && ev.Message.Group != "@g" {
						seen++
					}
					return &api.Answer{}
				})
			}
			var handled []string
			for _, message := range []string{stored, direct, toTag, toGroup} {
				kind, group, _ := strings.Cut(message, " ")
				err := w.deliver(newMessage(t.Context(), api.Message{Kind: kind, Group: group, Topic: "t"})).err
				if err == nil {
					handled = append(handled, message)
				} else if !errors.Is(err, unicast.ErrNoListener) {
					t.Errorf("%s, %s: got %v, want nil or ErrNoListener", name, message, err)
				}
			}
			synctest.Wait()
			if !slices.Equal(handled, c.want) || c.listener != nil && seen != 3 {
				t.Errorf("%s: handled %q and showed %d messages, want %q and 3", name, handled, seen, c.want)
			}
		})
	}
}

func TestNearTopics(t *testing.T) {
	patterns := []string{"orders.new", "alerts", "billing.*", "region.eu", "shard1"}
	for topic, want := range map[string]string{
		"oders.new": "orders.new", "Orders.New": "orders.new", "orders/new": "orders.new", "orders.nwe": "orders.new",
		"alert": "alerts", "biling.paid.late": "billing.paid.late", "billing": "billing.*",
		"orders.old": "", "region.us": "", "shard2": "", "weather": "", "": "",
	} {
		if got := strings.Join(NearTopics(topic, patterns), " "); got != want {
			t.Errorf("near %q is %q, want %q", topic, got, want)
		}
	}
}

// A watching listener sees an outbox message once, and the message still waits for its worker.
func TestWatchingIsNotHandling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		w.mode = PrintOff
		seen := 0
		w.attach(t.Context(), api.ListenOptions{Watch: true}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				seen++
			}
			return &api.Answer{}
		})
		order := outbox.Message{ID: "n2/s/1", From: "n2", Topic: "t"}
		for range 3 {
			if err := w.HandleOutbox(t.Context(), nil, order); !errors.Is(err, outbox.ErrNotNow) || !errors.Is(err, unicast.ErrNoListener) {
				t.Errorf("without a worker: got %v, want ErrNotNow and ErrNoListener", err)
			}
			synctest.Wait()
		}
		w.attach(t.Context(), api.ListenOptions{Answer: true}, replyWith("done"))
		err := w.HandleOutbox(t.Context(), nil, order)
		synctest.Wait()
		if err != nil || seen != 1 {
			t.Errorf("with a worker: got %v, seen %d times; want nil, seen once", err, seen)
		}
	})
}

// A message that a listener has received must not be reported as NOT DELIVERED.
func TestReceivedMessageIsNotReportedAsNoListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		w.mode = PrintOff
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		w.attach(ctx, api.ListenOptions{}, func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				leave()
			}
			return nil
		})
		if _, err := w.Handle(t.Context(), mail(codec.KindSend, "t", "x")); !errors.Is(err, errListenerGone) {
			t.Errorf("got %v, want errListenerGone", err)
		}
	})
}

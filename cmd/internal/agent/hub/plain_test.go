package hub

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

func plainMessage(kind codec.Kind, body string) unicast.Message {
	return unicast.Message{
		Kind: kind, Plain: true, Body: []byte(body),
		Remote: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 4000},
	}
}

func TestPlainMessagesReachListenersOfAllTopicsOrTheEmptyTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		var heard []string
		keep := func(r api.ListenerEvent) *api.Answer {
			if r.Message != nil {
				mu.Lock()
				defer mu.Unlock()
				heard = append(heard, fmt.Sprint(r.Message.Kind, " ", r.Message.Plain, " ", r.Message.From+r.Message.Topic, r.Message.Remote))
			}
			return &api.Answer{}
		}
		orders := w.attach(ctx, api.ListenOptions{Topics: []string{"orders.*", "default"}, Answer: true}, replyWith("never"))
		all := w.attach(ctx, api.ListenOptions{}, keep)
		synctest.Wait()
		if _, err := w.Handle(ctx, plainMessage(codec.KindRequest, "x")); !errors.Is(err, unicast.ErrNoListener) {
			t.Errorf("unanswered request: got %v, want ErrNoListener", err)
		}
		empty := w.attach(ctx, api.ListenOptions{Topics: []string{""}, Answer: true}, replyWith("yes"))
		synctest.Wait()
		if reply, err := w.Handle(ctx, plainMessage(codec.KindRequest, "x")); string(reply) != "yes x" || err != nil {
			t.Errorf("got %q, %v; want yes x", reply, err)
		}
		if _, err := w.Handle(ctx, plainMessage(codec.KindPush, "x")); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		cancel()
		<-orders
		<-all
		<-empty
		one := "request true 192.0.2.1:4000"
		if want := []string{one, one, "push true 192.0.2.1:4000"}; !slices.Equal(heard, want) {
			t.Errorf("got %q, want %q", heard, want)
		}
		if len(w.printedLines()) > 0 {
			t.Errorf("printed %q, want nothing", w.printedLines())
		}
		if _, err := w.Handle(t.Context(), plainMessage(codec.KindPush, "x")); err != nil || len(w.printedLines()) != 1 {
			t.Errorf("with no listener: got %v and printed %q, want nil and one line", err, w.printedLines())
		}
	})
}

func TestNodeMessagesTakePriorityOverPlainMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		var listenerID string
		var held []api.ListenerEvent
		gone := w.attach(ctx, api.ListenOptions{Answer: true}, func(r api.ListenerEvent) *api.Answer {
			mu.Lock()
			defer mu.Unlock()
			if r.Type == api.ListenerAttached {
				listenerID = r.ListenerID
			} else {
				held = append(held, r)
			}
			return nil
		})
		synctest.Wait()
		var wg sync.WaitGroup
		defer wg.Wait()
		const plainClients, nodes = 20, 5
		for range plainClients {
			wg.Go(func() {
				if reply, err := w.Handle(t.Context(), plainMessage(codec.KindRequest, "stranger")); string(reply) != "ok" || err != nil {
					t.Errorf("got %q, %v; want ok", reply, err)
				}
			})
		}
		synctest.Wait()
		for i := range nodes {
			wg.Go(func() {
				if reply, err := w.Handle(t.Context(), mail(codec.KindRequest, fmt.Sprint(i), "node")); string(reply) != "ok" || err != nil {
					t.Errorf("got %q, %v; want ok", reply, err)
				}
			})
		}
		// A cancelled request must not leave the others waiting.
		brief, giveUp := context.WithCancel(t.Context())
		wg.Go(func() {
			if _, err := w.Handle(brief, mail(codec.KindRequest, "brief", "node")); !errors.Is(err, context.Canceled) {
				t.Errorf("cancelled request: got %v, want Canceled", err)
			}
		})
		synctest.Wait()
		giveUp()
		var order []string
		for range plainClients + nodes {
			synctest.Wait()
			mu.Lock()
			r := held[len(held)-1]
			mu.Unlock()
			order = append(order, string(r.Message.Body))
			w.Answer(listenerID, r.Seq, api.Answer{Reply: []byte("ok")})
		}
		for i, who := range order {
			if want := i >= 1 && i <= nodes; want != (who == "node") {
				t.Errorf("got order %q, want all node messages right after the first message", order)
				break
			}
		}
		synctest.Wait()
		cancel()
		<-gone
	})
}

package broadcast

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// A handler's error is logged only if no sender receives it. A panic is always logged with its stack. Both are
// rate-limited.
func TestHandlerFailuresAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		cfg := Config{Logger: slog.New(slog.NewTextHandler(&out, nil))}
		n := newNetwork(t)
		a := n.add("a", HandlerFunc(func(_ context.Context, m Message) error {
			if m.Topic == "t" {
				return fmt.Errorf("no room for %s", m.Body)
			}
			panic("boom")
		}), cfg)
		a.post(gossipFrom(t, "x", 7, 1, "hint"))
		if _, err := a.all.accept(t.Context(), "x", broadcastFrom(t, "x", 7, 1, "reliable")); err == nil || err.Error() != "no room for reliable" {
			t.Errorf("got %v, want the handler's error", err)
		}
		synctest.Wait()
		if s := out.String(); !strings.Contains(s, "no room for hint") || strings.Contains(s, "no room for reliable") ||
			!strings.Contains(s, "node=a service=broadcast peer=x") {
			t.Errorf("want only the best-effort message's error in the log, with its node, service and peer:\n%s", s)
		}
		for seq := range uint64(100) {
			a.post(encode(t, wirefmt.Envelope{Kind: codec.KindGossip, ID: wirefmt.NewID(8, seq+1), From: "x", Topic: "panic"}))
		}
		synctest.Wait()
		if s := out.String(); strings.Count(s, "err=boom") != 1 || !strings.Contains(s, "internals_test.go") {
			t.Errorf("want one panic with its stack in the log:\n%s", s)
		}
		a.post(gossipFrom(t, "x", 7, 3, "after")) // the worker must survive the panics
		synctest.Wait()
		if s := a.all.Stats(); s.Handled != 103 || s.HandlerErrors != 103 || s.HandlerPanics != 100 {
			t.Errorf("got stats %+v, want 103 handled, 103 errors and 100 panics", s)
		}
	})
}

// No input on any route may crash a node, and every delivered message is within the limits.
func FuzzReceive(f *testing.F) {
	fuzzing.Add(f, []byte{}, "x")
	fuzzing.Add(f, gossipFrom(f, "x", 7, 1, "one"), "x")
	fuzzing.Add(f, broadcastFrom(f, "x", 7, 1, "one"), "x")
	fuzzing.Add(f, numberedFrom(f, "x", 7, 3), "x")
	fuzzing.Add(f, append([]byte{fetchMagic}, `{"max_age":1000,"position":2,"held":[{"name":"x","instance":7,"spans":[[0,1],[3,4]]}]}`...), "y")
	fuzzing.Add(f, []byte(`{"reports":[{"name":"x","instance":7,"highest":9,"latest":1,"old":4,"old_age":5}]}`), "y")
	fuzzing.Add(f, batchOf(&fakeNode{instance: 7}, gossipFrom(f, "x", 7, 1, "one"), gossipFrom(f, "y", 8, 1, "two")), "x")
	f.Fuzz(func(t *testing.T, b []byte, from string) {
		n := newNetwork(t)
		node := n.member("a")
		check := HandlerFunc(func(_ context.Context, m Message) error {
			switch {
			case codec.ValidName(m.From) != nil, checkTopic(m.Topic) != nil:
				t.Errorf("delivered a message with an invalid sender %q or topic %q", m.From, m.Topic)
			case m.Reliable && len(m.Body) > 2000, !m.Reliable && len(m.Body) > MaxGossip:
				t.Errorf("delivered an oversized body of %d bytes", len(m.Body))
			}
			return nil
		})
		node.open(check, Config{MaxMessage: 2000, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
		node.post(numberedFrom(t, "x", 7, 2))
		node.all.receive(bytes.Clone(b), true)
		_, _ = node.all.answer(t.Context(), from, bytes.Clone(b))
		var reply fetchReply
		if json.Unmarshal(b, &reply) == nil {
			node.all.ledger.merge(reply.Reports)
			node.all.ledger.closeGaps(0)
		}
		node.close()
	})
}

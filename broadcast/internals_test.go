package broadcast

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestStateFormat(t *testing.T) {
	now := time.Now()
	var r recent
	r.add(now.Add(-90*time.Second), gossipFrom(t, "node1", 1, 2, "hi"))
	want := "01" + "0001" + // version, count
		"00015f90" + "0030" + // 90,000 ms, 48 bytes
		"50010500" + "0000000000000001" + "0000000000000002" + "0000000000000000" + "00000000" +
		"05000100" + "00000002" + hex.EncodeToString([]byte("node1"+"t"+"hi"))
	got := hex.EncodeToString(r.encode(now))
	if got != want {
		t.Errorf("got state\n%s, want\n%s", got, want)
	}
}

func TestParseStateIsStrict(t *testing.T) {
	now := time.Now()
	var r recent
	r.add(now, gossipFrom(t, "x", 7, 1, "one"))
	r.add(now, gossipFrom(t, "x", 7, 2, "two"))
	good := r.encode(now)
	if records, err := parseState(good, false); err != nil || len(records) != 2 {
		t.Fatalf("got %d records, %v; want 2", len(records), err)
	}
	for i := 1; i < len(good); i++ { // start at 1, because an empty state is valid
		if _, err := parseState(good[:i], false); err == nil {
			t.Errorf("accepted %d of %d bytes", i, len(good))
		}
	}
	with := func(at int, b ...byte) []byte {
		s := bytes.Clone(good)
		copy(s[at:], b)
		return s
	}
	one := func(payload []byte) []byte {
		s := []byte{stateVersion, 0, 1, 0, 0, 0, 0, byte(len(payload) >> 8), byte(len(payload))}
		return append(s, payload...)
	}
	tests := map[string]struct {
		state []byte
		text  string
	}{
		"version":      {with(0, 2), "version 2, want 1"},
		"no messages":  {[]byte{1, 0, 0}, "0 messages, want 1 to 256"},
		"too many":     {with(1, 1, 1), "257 messages"},
		"one missing":  {with(2, 3), "message 3 of 3 is truncated"},
		"one more":     {with(2, 1), "trailing bytes"},
		"too old":      {with(3, 0, 1, 0xd4, 0xc1), "is 2m0.001s old"},
		"too large":    {make([]byte, maxRecentBytes+1), "push/pull state is 65537 bytes, the limit is 65536 bytes"},
		"no envelope":  {one([]byte("noise")), "not a Parley envelope"},
		"no gossip":    {one(broadcastFrom(t, "x", 7, 1, "b")), "a broadcast is not gossip"},
		"body":         {one(gossipFrom(t, "x", 7, 1, strings.Repeat("b", 1025))), "body is 1025 bytes"},
		"empty record": {one(nil), "message 1 of 1"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			if _, err := parseState(tt.state, false); err == nil || !strings.Contains(err.Error(), tt.text) {
				t.Errorf("got %v, want an error containing %q", err, tt.text)
			}
		})
	}
}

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
			a.post(encode(t, codec.Envelope{Kind: codec.KindGossip, ID: codec.NewID(8, seq+1), From: "x", Topic: "panic"}))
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

func FuzzParseState(f *testing.F) {
	now := time.Now()
	var r recent
	fuzzing.Add(f, []byte{})
	r.add(now.Add(-time.Second), gossipFrom(f, "x", 7, 1, "one"))
	fuzzing.Add(f, r.encode(now))
	r.add(now, gossipFrom(f, "node-2", 8, 2, ""))
	fuzzing.Add(f, r.encode(now))
	fuzzing.Add(f, []byte{1, 255, 255})
	fuzzing.Add(f, append([]byte{1, 1, 0}, make([]byte, maxRecent*recordHeader)...)) // the most records in the fewest bytes
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = parseState(b, false) })
		records, err := parseState(b, false)
		if err != nil || len(records) == 0 {
			return
		}
		// An accepted state must re-encode to the same bytes.
		again := []byte{stateVersion, byte(len(records) >> 8), byte(len(records))}
		for _, rec := range records {
			ms := rec.age.Milliseconds()
			l, err := parseGossip(rec.payload, false)
			if err != nil {
				t.Fatalf("accepted the record %x: %v", rec.payload, err)
			}
			payload := encode(t, l.env)
			again = append(again, byte(ms>>24), byte(ms>>16), byte(ms>>8), byte(ms), byte(len(payload)>>8), byte(len(payload)))
			again = append(again, payload...)
		}
		if !bytes.Equal(again, b) {
			t.Fatalf("accepted %x, would write %x", b, again)
		}
	})
}

// No input on any route may crash a node, and every delivered message is within the limits.
func FuzzReceive(f *testing.F) {
	fuzzing.Add(f, []byte{}, "x")
	fuzzing.Add(f, gossipFrom(f, "x", 7, 1, "one"), "x")
	fuzzing.Add(f, broadcastFrom(f, "x", 7, 1, "one"), "x")
	var r recent
	r.add(time.Now(), gossipFrom(f, "x", 7, 1, "one"))
	fuzzing.Add(f, r.encode(time.Now()), "y")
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
		node.all.receive(bytes.Clone(b))
		node.mergeFrom(b)
		node.mergeFrom(b)
		_, _ = node.all.accept(t.Context(), from, bytes.Clone(b))
		_, _ = node.all.acceptBatch(t.Context(), from, bytes.Clone(b))
		node.close()
	})
}

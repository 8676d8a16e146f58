package api

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestCheckOptionsRejectsInvalidCombinations(t *testing.T) {
	for _, c := range []struct {
		op    string
		to    SendOptions
		words string // part of the error; empty for no error
	}{
		{KindSend, SendOptions{Node: "n", Wait: true, TTL: time.Hour, Key: "k", Idempotent: true}, ""},
		{KindRequest, SendOptions{Node: "@g", Key: "k", Owner: "k"}, ""},
		{KindPush, SendOptions{Node: "@g", Wait: true, Owner: "k"}, ""},
		{KindOutbox, SendOptions{Node: "@g", Wait: true, TTL: time.Hour, Key: "k", Once: true, Force: true}, ""},
		{KindOutbox, SendOptions{Node: "n", Idempotent: true}, ""},
		{KindBroadcast, SendOptions{Node: "@g", Reliable: true, Alive: true}, ""},
		{KindPublish, SendOptions{Wait: true, Acked: true, Keep: true, Require: true}, ""},
		{"ping", SendOptions{Node: "@g", Wait: true, Owner: "k"}, ""},

		{KindSend, SendOptions{Node: "n", Force: true}, "--force requires --outbox"},
		{KindSend, SendOptions{Node: "@g", Once: true}, "--once requires --outbox"},
		{KindOutbox, SendOptions{Node: "n", Once: true}, "--once requires a group"},
		{KindOutbox, SendOptions{Node: "@g", Once: true, Idempotent: true}, "--once or --idempotent"},
		{KindOutbox, SendOptions{Node: "@g", Owner: "k"}, "omit --owner"},
		{KindSend, SendOptions{Node: "n", Owner: "k"}, "not a group"},
		{"ping", SendOptions{Node: "n", Owner: "k"}, "ping to n failed"},
		{KindRequest, SendOptions{Node: "@g", Key: "k"}, "also set --owner"},
		{KindPush, SendOptions{Node: "n", Key: "k"}, "a repeated push"},
		{KindPublish, SendOptions{Key: "k"}, "a repeated publish"},
		{KindPush, SendOptions{Node: "n", TTL: time.Hour}, "--ttl is only for send, request, outbox"},
		{KindSend, SendOptions{Node: "n", Keep: true}, "--keep is only for publish"},
	} {
		err := c.to.CheckOptions(c.op)
		f, _ := errors.AsType[*Fault](err)
		isRejected := f != nil && f.Code == CodeUsage && f.Outcome == NotDelivered && strings.Contains(f.Message, c.words)
		if isRejected != (c.words != "") {
			t.Errorf("%s %+v: got %v, want %q", c.op, c.to, err, c.words)
		}
	}
}

func TestCheckingValidOptionsDoesNotAllocate(t *testing.T) {
	to := &SendOptions{Node: "b", Key: "k", TTL: time.Second}
	if allocs := testing.AllocsPerRun(100, func() { _ = to.CheckOptions(KindSend) }); allocs != 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}

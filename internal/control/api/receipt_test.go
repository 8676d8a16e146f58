package api

import (
	"errors"
	"strings"
	"testing"
)

func TestCheckClassifiesBroadcastReceipts(t *testing.T) {
	with := func(code Code) map[string]Failure { return map[string]Failure{"b": {Code: code}} }
	for _, c := range []struct {
		name    string
		receipt Receipt
		alive   bool
		code    Code
		words   string
	}{
		{"all handled it", Receipt{Members: 2}, false, "", ""},
		{"one failed", Receipt{Members: 2, Failed: with(CodeHandlerFailed)}, true, CodePartial, "1 of 2 nodes"},
		{"one has no listener", Receipt{Members: 2, Failed: with(CodeNoListener)}, false, CodePartial, "1 of 2 nodes"},
		{"none has a listener", Receipt{Members: 1, Failed: with(CodeNoListener)}, false, CodeNoListener, "check --topic"},
		{"one is down", Receipt{Members: 1, Unreached: with(CodeNodeFailed)}, false, CodePartial, "--alive"},
		{"others may exist, with alive", Receipt{Members: 2, Unreached: map[string]Failure{"*": {Code: CodeNoReply}}}, true, CodePartial, "2 of 2 known nodes"},
		{"others may exist, and one is down", Receipt{Members: 2, Unreached: map[string]Failure{"@g": {Code: CodeNoReply}, "b": {Code: CodeNodeFailed}}}, false, CodePartial, "2 of 3 known nodes"},
		{"one is down, with alive", Receipt{Members: 1, Unreached: with(CodeNodeFailed)}, true, "", ""},
		{"a live one is unreached, with alive", Receipt{Members: 1, Unreached: with(CodeNoReply)}, true, CodePartial, "to reach one of them individually"},
	} {
		err := Delivery{Kind: KindBroadcast, Alive: c.alive}.Check(Result{Receipt: c.receipt})
		f, failed := errors.AsType[*Fault](err)
		if failed != (c.code != "") || failed && (f.Code != c.code || f.Receipt == nil || !strings.Contains(f.Message, c.words)) {
			t.Errorf("%s: got %v, want %q with %q", c.name, err, c.code, c.words)
		}
	}
}

func TestReliableBroadcastNeedsAHandler(t *testing.T) {
	down := map[string]Failure{"b": {Code: CodeNodeFailed}}
	for name, c := range map[string]struct {
		receipt Receipt
		code    Code
		outcome string
	}{
		"gossip to nobody":    {receipt: Receipt{}},
		"handled and written": {receipt: Receipt{Reliable: true, Members: 2, Handled: []string{"a"}, Written: []string{"b"}}},
		"only written":        {Receipt{Reliable: true, Members: 1, Written: []string{"b"}}, CodePartial, Unknown},
		"alone":               {Receipt{Reliable: true}, CodeEmptyGroup, NotDelivered},
		"all others are down": {Receipt{Reliable: true, Unreached: down}, CodeEmptyGroup, NotDelivered},
	} {
		err := c.receipt.check(SendOptions{Alive: true})
		f, failed := errors.AsType[*Fault](err)
		if failed != (c.code != "") || failed && (f.Code != c.code || f.Outcome != c.outcome || f.Receipt == nil) {
			t.Errorf("%s: got %#v, want %q and %q", name, err, c.code, c.outcome)
		}
	}
}

package api

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func decodeFault(t *testing.T, text string) *Fault {
	t.Helper()
	f := new(Fault)
	if err := json.Unmarshal([]byte(text), f); err != nil {
		t.Fatal(err)
	}
	return f
}

func encodeFault(t *testing.T, f *Fault) string {
	t.Helper()
	text, err := json.Marshal(f)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestFaultRendersItsAdvice(t *testing.T) {
	const start = "send to n failed (NOT DELIVERED): why"
	f := Failed(CodeNoListener, NotDelivered, "send to n", "why", Advise("use %s", OptionWait), nil)
	suggesting, quoting := f.Suggesting(DidYouMean("a", "b")), f.WithAside(" (did you mean a?)")
	for _, c := range []struct {
		fault           *Fault
		message, reason string
	}{
		{f, start + "; use --wait", start},
		{f.In(GoClient), start + "; use client.Wait", ""},
		{f.WithAdvice(Advice{}), start, start},
		{suggesting, start + "; did you mean a or b? (use --wait)", start},
		{suggesting.WithoutSuggestion(), start + "; use --wait", start},
		{suggesting.WithAdvice(Advise("other")), start + "; other", start},
		{f.WithAdvice(Advice{}).Suggesting(DidYouMean("a")), start + "; did you mean a?", start},
		{quoting, start + " (did you mean a?); use --wait", start + " (did you mean a?)"},
		{quoting.In(GoClient), start + " (did you mean a?); use client.Wait", ""},
		{quoting.WithoutSuggestion(), start + "; use --wait", start},
		{quoting.WithAdvice(Advise("other")), start + " (did you mean a?); other", start + " (did you mean a?)"},
		{NewFault(CodeUsage, "", "whole", nil).Prefixed("first: "), "first: whole", ""},
		{Stopping(Unknown, nil), `the agent is shutting down (UNKNOWN); restart it with "parley agent"`, "the agent is shutting down (UNKNOWN)"},
	} {
		if c.fault.Message != c.message || c.fault.Reason != c.reason {
			t.Errorf("got %q with the reason %q, want %q and %q", c.fault.Message, c.fault.Reason, c.message, c.reason)
		}
		sent, received := c.fault, decodeFault(t, encodeFault(t, c.fault))
		if received.Why() != sent.Why() || received.WithoutSuggestion().Message != sent.WithoutSuggestion().Message {
			t.Errorf("sent %#v, received %#v", sent, received)
		}
	}
}

func TestFaultTextIsParsedIntoFields(t *testing.T) {
	if longest, ok := TimeToLeave(decodeFault(t, encodeFault(t, StillLeaving(time.Minute, nil)))); !ok || longest != time.Minute {
		t.Errorf("TimeToLeave returned %v, %v; want 1m, true", longest, ok)
	}
	oversize := NewFault(CodeHandlerFailed, HandlerFailed, wiretext.OnlyOutputFailed+"its output is too large", nil)
	if !(Reply{Fault: decodeFault(t, encodeFault(t, oversize))}).HasSucceeded() {
		t.Error("a command whose output was too large counts as failed")
	}
}

func TestLongestHandlerErrorFitsInAFault(t *testing.T) {
	cause := strings.Repeat("\x01", wirefmt.MaxText)
	text := encodeFault(t, Failed(CodeHandlerFailed, HandlerFailed, "send", cause, Advise("see the log"), nil))
	if len(text) > MaxJSON || decodeFault(t, text).Cause != cause {
		t.Errorf("the fault has %d bytes, or has lost its cause", len(text))
	}
}

// Rendering a decoded fault again must not change a message that has no advice.
func FuzzFaultText(f *testing.F) {
	fuzzing.Add(f, "send failed (UNKNOWN): a (did you mean b?); c", "send failed (UNKNOWN): a (did you mean b?)", "c", "did you mean b?")
	fuzzing.Add(f, wiretext.StillLeaving+"3s", "", "", "")
	f.Fuzz(func(t *testing.T, message, reason, advice, suggestion string) {
		_ = decodeFault(t, encodeFault(t, &Fault{Outcome: Unknown, Message: message, Reason: reason, Advice: advice, Suggestion: suggestion})).Why()
		plain := decodeFault(t, encodeFault(t, &Fault{Outcome: Unknown, Message: message, Reason: reason}))
		if again := plain.In(CommandLine); again.Message != plain.Message {
			t.Errorf("%q became %q", plain.Message, again.Message)
		}
	})
}

package api

import "testing"

func TestStopReason(t *testing.T) {
	local := Stopping("", nil)
	remote := &Fault{Code: local.Code, Message: local.Message}
	for _, f := range []*Fault{local, remote} {
		if reason, ok := f.StopReason(); !ok || reason != "the agent is shutting down" {
			t.Errorf("%#v: got %q, %v", f, reason, ok)
		}
	}
	if _, ok := NewFault(CodeUnreachable, "", "no agent responds", nil).StopReason(); ok {
		t.Error("another fault has a stop reason")
	}
}

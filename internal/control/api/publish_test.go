package api

import (
	"errors"
	"strings"
	"testing"
)

func TestRequiredSubscriberIsMissing(t *testing.T) {
	for _, c := range []struct {
		p             Published
		keep          bool
		outcome, text string
	}{
		{Published{}, false, NotDelivered, `run "parley subscribe"`},
		{Published{Similar: "u"}, false, NotDelivered, `did you mean "u"?`},
		{Published{Similar: "u", Down: []string{"b"}}, false, NotDelivered, "listed as failed"},
		{Published{Similar: "u", Denied: []string{"b"}}, false, NotDelivered, "policy"},
		{Published{Lacking: []string{"b"}}, false, NotDelivered, "b did not respond"},
		{Published{}, true, Unknown, "retained for later"},
	} {
		f, ok := errors.AsType[*Fault](c.p.check(SendOptions{Require: true, Keep: c.keep}))
		if !ok || f.Code != CodeNoListener || f.Outcome != c.outcome || !strings.Contains(f.Message, c.text) {
			t.Errorf("%+v: got %+v", c, f)
		}
	}
}

func TestAckedPublishWithSubscribersDown(t *testing.T) {
	down := Published{Down: []string{"b"}, Complete: true}
	for keep, outcome := range map[bool]string{false: NotDelivered, true: Unknown} {
		f, ok := errors.AsType[*Fault](down.check(SendOptions{Acked: true, Keep: keep}))
		if !ok || f.Code != CodePartial || f.Outcome != outcome || !strings.Contains(f.Message, "listed as failed: b") {
			t.Errorf("keep %v: got %+v, want CodePartial and %s", keep, f, outcome)
		}
	}
	if err := down.check(SendOptions{}); err != nil {
		t.Errorf("without acked: %v", err)
	}
	down.Nodes, down.Handled = 1, []string{"c"}
	if err := down.check(SendOptions{Acked: true}); err != nil {
		t.Errorf("with a live subscriber: %v", err)
	}
}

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
		{Published{}, true, Unknown, "retained for later"},
	} {
		f, ok := errors.AsType[*Fault](c.p.check(SendOptions{Require: true, Keep: c.keep}))
		if !ok || f.Code != CodeNoListener || f.Outcome != c.outcome || !strings.Contains(f.Message, c.text) {
			t.Errorf("%+v: %+v", c, f)
		}
	}
}

//go:build integration

package history_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
)

func TestGroupValidators(t *testing.T) {
	for _, c := range []struct {
		handlers string // one letter per node that handles the message; x has left the group
		repeats  bool
		outcome  history.Outcome
		want     string
	}{
		{"a", false, history.OK, ""},
		{"ab", true, history.OK, ""},
		{"ab", false, history.OK, "by 2 members"},
		{"abc", true, history.OK, "by 3 members"},
		{"x", false, history.OK, "was handled by x"},
		{"", false, history.Refused, "was a member"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, nodes := history.New(history.Bounds{}), make(map[rune]*history.Node)
			for _, name := range "abcx" {
				nodes[name] = h.Node(string(name), 1)
				nodes[name].Enter("@g")
			}
			nodes['x'].Exit("@g")
			time.Sleep(time.Second)
			s := h.Sender(history.SenderConfig{Name: "s", From: "front", To: "@g", Kind: history.Send, Repeats: c.repeats})
			m := s.Next(0, 0)
			for _, name := range c.handlers {
				nodes[name].Handled(m.Append(nil))
			}
			s.Returned(m.Seq, c.outcome)
			if got := strings.Join(h.Check().Violations(), "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("%+v: got violations %q", c, got)
			}
		})
	}
}

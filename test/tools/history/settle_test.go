//go:build integration

package history_test

import (
	"io"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/history"
)

func TestSettleCounts(t *testing.T) {
	h := history.New(history.Bounds{})
	n := h.Node("n", 1)
	s := h.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Push, Sequence: history.NoGaps})
	for i := range 10 {
		m := s.Next(1, 100)
		s.Returned(m.Seq, history.Accepted)
		if i < 5 {
			n.Handled(m.Append(nil))
		}
	}
	s.Returned(9, history.Unsent)
	s.Returned(10, history.Unsent)
	want := history.Tally{Sent: 10, Accepted: 10, Unsent: 2, Handled: 5, Lost: 3, LostBytes: 300}
	if got := h.Check().Tally; got != want {
		t.Errorf("before Settle: got %v, want %v", got, want)
	}
	if lost, bytes := h.Settle(s); lost != 3 || bytes != 300 {
		t.Errorf("%d messages and %d bytes lost, want 3 and 300", lost, bytes)
	}
	if lost, bytes := h.Settle(); lost != 0 || bytes != 0 {
		t.Errorf("a second Settle reported %d messages and %d bytes lost, want 0", lost, bytes)
	}
	if got := h.Tally(s); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
	s.Resend(9, 2) // Settle keeps trailing unsent messages, so they can be resent
	s.Returned(9, history.Accepted)
	n.Handled((&history.Message{Sender: s.Next(2, 0).Sender, Path: 1, Seq: 9, Size: 100}).Append(nil))
	s.Returned(11, history.Accepted)
	h.Verify(t, history.Floor{Handled: 6, Checked: map[history.Promise]int{history.Once: 5}})
}

// Settle discards messages, but violations that occur before or after it are still reported.
func TestViolationsAreDetectedAcrossSettle(t *testing.T) {
	tests := []struct {
		name   string
		play   func(h *history.History, n *history.Node, s *history.Sender)
		broken history.Promise
		want   string
	}{
		{"handled again", func(h *history.History, n *history.Node, s *history.Sender) {
			m := s.Next(1, 50)
			s.Returned(1, history.Accepted)
			n.Handled(m.Append(nil))
			h.Settle()
			n.Handled(m.Append(nil))
		}, history.Once, "after it was settled"},
		{"handled late", func(h *history.History, n *history.Node, s *history.Sender) {
			m := s.Next(1, 50)
			s.Returned(1, history.Accepted)
			h.Settle()
			n.Handled(m.Append(nil))
		}, history.Once, "after it was settled"},
		{"violated before Settle", func(h *history.History, n *history.Node, s *history.Sender) {
			m := s.Next(1, 50)
			s.Returned(1, history.Accepted)
			n.Handled(m.Append(nil))
			n.Handled(m.Append(nil))
			h.Settle()
			if !h.Found() {
				t.Error("Found returned false after a duplicate, want true")
			}
		}, history.Once, "2 times"},
		{"still in flight", func(h *history.History, n *history.Node, s *history.Sender) {
			s.Next(1, 50)
			h.Settle()
		}, history.Late, "never returned"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			h := history.New(history.Bounds{})
			tt.play(h, h.Node("n", 1), h.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Push}))
			for _, row := range h.Check().Rows {
				switch {
				case row.Promise != tt.broken && len(row.Violations) > 0:
					t.Errorf("unexpected violations of %v: %q", row.Promise, row.Violations)
				case row.Promise == tt.broken && (len(row.Violations) != 1 || !strings.Contains(row.Violations[0], tt.want)):
					t.Errorf("violations of %v are %q, want one with %q", row.Promise, row.Violations, tt.want)
				}
			}
		})
	}
}

// Report.Short lists each minimum in the Floor that a run did not reach.
func TestFloor(t *testing.T) {
	h := history.New(history.Bounds{})
	n := h.Node("n", 1)
	s := h.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Send})
	for range 10 {
		m := s.Next(0, 0)
		n.Handled(m.Append(nil))
		s.Return(m, history.Return{Outcome: history.OK})
	}
	report := h.Check()
	if tally := report.Kinds[history.Send]; tally != report.Tally || tally.OK != 10 {
		t.Errorf("the tally of sends is %v and the total is %v, want equal tallies with 10 answered", tally, report.Tally)
	}
	if short := report.Short(history.Floor{Handled: 10, OK: 10, PerSecond: 1, Checked: map[history.Promise]int{history.Answered: 10}}); short != nil {
		t.Errorf("got shortfalls %q, want none", short)
	}
	short := report.Short(history.Floor{Handled: 11, OK: 12, PerSecond: 1e12, Checked: map[history.Promise]int{history.Answered: 10, history.Heal: 1}})
	want := []string{"only 10 messages were handled, want 11", "only 10 calls succeeded, want 12", "handled per second", "only 0 checks of P6 ran, want 1"}
	if len(short) != len(want) {
		t.Fatalf("got shortfalls %q, want %q", short, want)
	}
	for i := range want {
		if !strings.Contains(short[i], want[i]) {
			t.Errorf("got %q, want %q", short[i], want[i])
		}
	}
}

// The report keeps a sample of call errors, each with the final history of its message.
func TestErrorsAreKept(t *testing.T) {
	h := history.New(history.Bounds{})
	n := h.Node("n", 1)
	s := h.Sender(history.SenderConfig{Name: "s", From: "m", To: "n", Kind: history.Send})
	for range 100 {
		m := s.Next(0, 0)
		s.Return(m, history.Return{Outcome: history.Unknown, Err: io.ErrUnexpectedEOF})
		n.Handled(m.Append(nil))
	}
	all := h.Check().Errors[history.Send]
	if len(all) != 10 || !strings.Contains(all[0], "n#1 handled it from") || !strings.HasSuffix(all[0], "): unexpected EOF") {
		t.Errorf("got errors %q, want 10 that include the handler and the cause", all)
	}
}

// A History keeps the first 10 violations of each promise, and only counts the rest.
func TestViolationsAreBounded(t *testing.T) {
	h := history.New(history.Bounds{})
	n := h.Node("n", 1)
	for range 1000 {
		n.Handled(nil)
	}
	if v := h.Check().Violations(); len(v) != 11 || v[10] != "P1: and 990 more" {
		t.Errorf("got %q, want 10 violations and a count of the rest", v)
	}
}

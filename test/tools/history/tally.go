package history

import "strings"

import "fmt"

type Tally struct {
	Sent      int // messages that were attempted at least once
	Accepted  int // calls
	OK        int // calls
	Failed    int // calls
	Unknown   int // calls
	Refused   int // calls
	Unsent    int // reports
	Handled   int // messages that were handled at least once
	Repeated  int // additional handler runs
	Lost      int // settled messages that were accepted, but neither handled nor reported as unsent
	LostBytes int
}

func (t Tally) Add(u Tally) Tally {
	return Tally{
		Sent: t.Sent + u.Sent, Accepted: t.Accepted + u.Accepted, OK: t.OK + u.OK, Failed: t.Failed + u.Failed,
		Unknown: t.Unknown + u.Unknown, Refused: t.Refused + u.Refused, Unsent: t.Unsent + u.Unsent,
		Handled: t.Handled + u.Handled, Repeated: t.Repeated + u.Repeated, Lost: t.Lost + u.Lost, LostBytes: t.LostBytes + u.LostBytes,
	}
}

// String returns the numbers of sent and handled messages, followed by the other nonzero counts.
func (t Tally) String() string {
	var s strings.Builder
	s.WriteString(fmt.Sprintf("%d messages, %d handled", t.Sent, t.Handled))
	for _, part := range []struct {
		n    int
		what string
	}{
		{t.Repeated, "handled again"}, {t.Accepted, "calls accepted"}, {t.OK, "answered"}, {t.Failed, "failed"},
		{t.Unknown, "unknown"}, {t.Refused, "not delivered"}, {t.Unsent, "unsent"}, {t.Lost, "lost"}, {t.LostBytes, "bytes lost"},
	} {
		if part.n > 0 {
			s.WriteString(fmt.Sprintf(", %d %s", part.n, part.what))
		}
	}
	return s.String()
}

// Tally counts the messages of the given senders, or of all. Lost messages are counted only once they are settled.
func (h *History) Tally(senders ...*Sender) (sum Tally) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.flowsOfLocked(senders) {
		sum = sum.Add(f.tally)
	}
	return sum
}

// lost counts the unsettled messages that were accepted but not handled.
func (f *flow) lost() (messages, bytes int) {
	for i := range f.open {
		if m := &f.open[i]; m.state == Accepted && m.first.begun == 0 {
			messages++
			bytes += int(m.size)
		}
	}
	return messages, bytes
}

package files

import (
	"io"
	"time"
)

// reportInterval is the shortest time between two Reports. They share a thin link with the file.
const reportInterval = 500 * time.Millisecond

// reporter counts the bytes of one step that are written to it, and tells the sender.
type reporter struct {
	sender io.Writer // nil: it wants no reports
	report Report
	last   time.Time
}

func newReporter(sender io.Writer, file Header, first Report) *reporter {
	if !file.WantsReports {
		sender = nil
	}
	return &reporter{sender: sender, report: first, last: time.Now()}
}

func (r *reporter) Write(b []byte) (int, error) {
	r.report.Bytes += int64(len(b))
	if r.sender == nil || time.Since(r.last) < reportInterval {
		return len(b), nil
	}
	r.last = time.Now()
	return len(b), WriteLine(r.sender, reportLine{&r.report})
}

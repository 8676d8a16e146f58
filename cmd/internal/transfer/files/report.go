package files

import (
	"io"
	"time"
)

// reportInterval is the minimum time between Reports, which may share a slow link with the file.
const reportInterval = 500 * time.Millisecond

type reporter struct {
	sender io.Writer
	report Report
	last   time.Time
}

func newReporter(sender io.Writer, first Report) *reporter {
	return &reporter{sender: sender, report: first, last: time.Now()}
}

func (r *reporter) Write(b []byte) (int, error) {
	r.report.Bytes += int64(len(b))
	if time.Since(r.last) < reportInterval {
		return len(b), nil
	}
	r.last = time.Now()
	return len(b), WriteLine(r.sender, reportLine{&r.report})
}

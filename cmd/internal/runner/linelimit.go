package runner

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/display"
)

// A worker may write this many lines to standard error in each period. journald has the same default.
const (
	linesPerPeriod = 10_000
	linePeriod     = 30 * time.Second
)

// lineLimiter passes on the lines of a worker, and counts those that would flood the log.
// Its methods are not called concurrently.
type lineLimiter struct {
	emit func(line string)

	periodEnd time.Time
	passed    int
	dropped   int
}

func (l *lineLimiter) write(line string) {
	now := time.Now()
	if !now.Before(l.periodEnd) {
		l.reportDropped()
		l.periodEnd, l.passed = now.Add(linePeriod), 0
	}
	if l.passed < linesPerPeriod {
		l.passed++
		l.emit(line)
		return
	}
	if l.dropped == 0 {
		l.emit(fmt.Sprintf("the worker wrote over %d lines in %v; its lines of the next %s are dropped", linesPerPeriod, linePeriod, display.Duration(l.periodEnd.Sub(now))))
	}
	l.dropped++
}

func (l *lineLimiter) reportDropped() {
	if l.dropped > 0 {
		l.emit(fmt.Sprintf("dropped %s of the worker", display.Count(l.dropped, "line")))
		l.dropped = 0
	}
}

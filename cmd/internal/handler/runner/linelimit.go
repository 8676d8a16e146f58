package runner

import (
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// The commands of a Runner may log this many lines in each period. journald has the same default.
const (
	linesPerPeriod = 10_000
	linePeriod     = 30 * time.Second
)

type lineLimiter struct {
	emit func(line string)

	mu        sync.Mutex
	periodEnd time.Time
	passed    int
	dropped   int
}

func (l *lineLimiter) write(line string) {
	for _, text := range l.admit(line) {
		l.emit(text)
	}
}

func (l *lineLimiter) admit(line string) (texts []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if !now.Before(l.periodEnd) {
		texts = l.takeDroppedLocked()
		l.periodEnd, l.passed = now.Add(linePeriod), 0
	}
	if l.passed < linesPerPeriod {
		l.passed++
		return append(texts, line)
	}
	l.dropped++
	if l.dropped > 1 {
		return nil
	}
	return []string{fmt.Sprintf("the command wrote more than %d lines in %v; dropping its output for the next %s",
		linesPerPeriod, linePeriod, display.Duration(l.periodEnd.Sub(now)))}
}

func (l *lineLimiter) reportDropped() {
	l.mu.Lock()
	notes := l.takeDroppedLocked()
	l.mu.Unlock()
	for _, note := range notes {
		l.emit(note)
	}
}

func (l *lineLimiter) takeDroppedLocked() (notes []string) {
	if l.dropped > 0 {
		notes = append(notes, fmt.Sprintf("dropped %s of the command's output", display.Count(l.dropped, "line")))
		l.dropped = 0
	}
	return notes
}

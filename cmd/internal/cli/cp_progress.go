package cli

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	rateSpan  = 5 * time.Second // window for the transfer rate
	idleShown = 3 * time.Second // time without progress before the line reports a stall
)

// progressLine shows the progress of one file's transfers on one line of a terminal. Its methods may be called
// concurrently. erase and whileErased also work on a nil progressLine.
type progressLine struct {
	name string
	size int64

	mu      sync.Mutex
	nodes   int                       // number of receivers
	latest  map[string]files.Progress // by node
	has     map[string]int64          // bytes that each node has
	copied  int64                     // bytes sent in this run, excluding resumed data
	samples []progressSample          // samples within the last rateSpan
	status  statusLine
}

type progressSample struct {
	at     time.Time
	copied int64
}

func newProgressLine(terminal io.Writer, name string, size int64) *progressLine {
	return &progressLine{
		status: statusLine{terminal: terminal}, name: display.Line(name), size: size,
		latest: make(map[string]files.Progress), has: make(map[string]int64),
	}
}

func (l *progressLine) update(p files.Progress) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = max(p.Nodes, 1)
	if p.Step == files.StepCopying {
		if l.latest[p.Node].Step == files.StepCopying {
			l.copied += max(p.Bytes-l.has[p.Node], 0)
		}
		l.has[p.Node] = p.Bytes
	}
	l.latest[p.Node] = p

	now := time.Now()
	for len(l.samples) > 1 && now.Sub(l.samples[1].at) >= rateSpan {
		l.samples = l.samples[1:]
	}
	l.samples = append(l.samples, progressSample{now, l.copied})
	l.status.draw(l.textLocked(p))
}

func (l *progressLine) textLocked(p files.Progress) string {
	const barWidth = 12
	var done int64
	for _, bytes := range l.has {
		done += bytes
	}
	total := l.size * int64(l.nodes)
	share := float64(done) / float64(max(total, 1))
	full := int(share * barWidth)
	return fmt.Sprintf("%s [%s%s] %3d%% of %s  %s", l.name, strings.Repeat("#", full), strings.Repeat(".", barWidth-full),
		int(100*share), formatBytes(total), l.etaLocked(p, total-done))
}

func (l *progressLine) etaLocked(p files.Progress, missing int64) string {
	if l.nodes == 1 {
		switch {
		case p.Step == files.StepWaiting, missing == 0:
			return "waiting for " + display.Word(p.Node)
		case p.Idle >= idleShown:
			return fmt.Sprintf("no progress for %v", p.Idle.Truncate(time.Second))
		case p.Step == files.StepChecking:
			return "verifying the partial copy: " + formatBytes(p.Bytes)
		}
	}
	first, last := l.samples[0], l.samples[len(l.samples)-1]
	if last.copied == first.copied || !last.at.After(first.at) {
		return ""
	}
	rate := float64(last.copied-first.copied) / last.at.Sub(first.at).Seconds()
	left := time.Duration(min(float64(missing)/rate+1, 1e9)) * time.Second
	return fmt.Sprintf("%s/s  %v left", formatBytes(int64(rate)), left)
}

func (l *progressLine) whileErased(print func()) {
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.status.clear()
	}
	print()
}

func (l *progressLine) erase() { l.whileErased(func() {}) }

func formatBytes(n int64) string {
	for _, unit := range []string{"B", "KiB", "MiB", "GiB"} {
		if n < 10000 {
			return fmt.Sprintf("%d %s", n, unit)
		}
		n /= 1024
	}
	return fmt.Sprintf("%d TiB", n)
}

package files

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/await"
)

// Progress is the state of a transfer to one node.
type Progress struct {
	Node  string
	Nodes int // that get the file, this one included
	Report

	// Idle is the time since the transfer last moved.
	Idle time.Duration
	// Unconfirmed says that the receiver is of a release without Reports. Bytes then counts what the
	// local agent has taken, which can be 2 MiB ahead.
	Unconfirmed bool
}

const (
	progressInterval = 200 * time.Millisecond // between two calls of Sender.Progress
	idleNotice       = 10 * time.Second       // without progress, until Sender.Waiting is called
)

// tracker follows a transfer through all its attempts. Its methods may be called concurrently.
type tracker struct {
	mu       sync.Mutex
	now      Progress
	moved    time.Time // when either side last reported work, such as checking a partial file
	furthest int64     // the most bytes that the receiver has had
	advanced time.Time // when that last grew; an attempt that only repeats work does not count
}

func newTracker(node string, nodes int) *tracker {
	return &tracker{now: Progress{Node: node, Nodes: nodes}, moved: time.Now(), advanced: time.Now()}
}

// begin starts an attempt.
func (t *tracker) begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = Report{Step: StepWaiting}
	t.now.Unconfirmed = false
}

// note records work of either side.
func (t *tracker) note(r Report) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = r
	t.moved = time.Now()
	if r.Step == StepCopying && r.Bytes > t.furthest {
		t.furthest, t.advanced = r.Bytes, t.moved
	}
}

func (t *tracker) setUnconfirmed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Unconfirmed = true
}

// end ends an attempt, and returns when the transfer last advanced. Without reports, bytes that were
// handed over since began may have moved until now.
func (t *tracker) end(began time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.now.Unconfirmed && !t.advanced.Before(began) {
		t.advanced, t.moved = time.Now(), time.Now()
	}
	return t.advanced
}

func (t *tracker) progress() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.now
	p.Idle = time.Since(t.moved)
	return p
}

// counter notes the bytes that are written to it as work of the sender.
type counter struct {
	tracker *tracker
	report  Report
}

func (c *counter) Write(b []byte) (int, error) {
	c.report.Bytes += int64(len(b))
	c.tracker.note(c.report)
	return len(b), nil
}

// supervise reports on an attempt whose stream is open. It returns nil when ctx ends, and a fault
// when the attempt has not moved for too long.
func (t *transfer) supervise(ctx context.Context) error {
	opened := time.Now()
	told := false
	for await.Sleep(ctx, progressInterval) {
		p := t.tracker.progress()
		if t.Progress != nil {
			t.Progress(p)
		}
		// Timeout is the least that an attempt gets, however short Retry is or much of it is used up.
		idle := min(p.Idle, time.Since(opened))
		switch {
		case !p.Unconfirmed && p.Idle > t.Retry && idle > t.Timeout:
			return idleFault(p)
		case idle < idleNotice:
			told = false
		case !told && t.Waiting != nil:
			told = true
			t.Waiting(whyIdle(p))
		}
	}
	return nil
}

// whyIdle says what a transfer that does not move waits for.
func whyIdle(p Progress) string {
	node, idle := display.Word(p.Node), p.Idle.Truncate(time.Second)
	switch {
	case p.Unconfirmed:
		return fmt.Sprintf("%s runs an earlier release, which reports no progress", node)
	case p.Step == StepWaiting:
		return fmt.Sprintf("%s has accepted the transfer, but has not answered for %v", node, idle)
	}
	return fmt.Sprintf("%s has reported no progress for %v", node, idle)
}

func idleFault(p Progress) *api.Fault {
	advice := api.Advise("%s checks the link; the same command resumes the transfer, and --retry allows more time", api.Command("ping"))
	if p.Step == StepWaiting {
		advice = api.Advise("a node of an earlier release is silent if it cannot connect to this one, which %s checks, "+
			"and while it reads a large partial file, for which --retry allows more time", api.Command("doctor"))
	}
	return api.Explain(api.CodeTimeout, "", "cp failed: "+whyIdle(p), advice, nil)
}

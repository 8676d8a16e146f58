package files

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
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
	retryNotice      = 30 * time.Second       // until Sender.Retrying is called again for the same reason
	agentGrace       = 5 * time.Second        // for the local agent to report that it could not open a stream

	// sleepGap exceeds every pause between two uses of a tracker while this process runs.
	sleepGap = 5 * time.Second
)

// tracker follows a transfer through all its attempts. Its methods may be called concurrently.
//
// Its times leave out those in which this process was suspended, since the receiver is not to blame for them.
type tracker struct {
	mu       sync.Mutex
	now      Progress
	moved    time.Time // when either side last reported work, such as checking a partial file
	furthest int64     // the most bytes that the receiver has had
	advanced time.Time // when that last grew; an attempt that only repeats work does not count
	began    time.Time // when the attempt began, and again when its stream was opened
	open     bool      // the attempt has a stream
	used     time.Time // see skipSleepLocked
}

func newTracker(node string, nodes int) *tracker {
	now := time.Now()
	return &tracker{now: Progress{Node: node, Nodes: nodes}, moved: now, advanced: now, began: now, used: now}
}

// skipSleepLocked advances the times by a suspension of this process, and returns the present. The caller holds mu.
func (t *tracker) skipSleepLocked() time.Time {
	now := time.Now()
	if gap := now.Sub(t.used); gap > sleepGap {
		t.moved = t.moved.Add(gap)
		t.advanced = t.advanced.Add(gap)
		t.began = t.began.Add(gap)
	}
	t.used = now
	return now
}

// begin starts an attempt.
func (t *tracker) begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = Report{Step: StepWaiting}
	t.now.Unconfirmed = false
	t.began = t.skipSleepLocked()
	t.open = false
}

// opened records that the receiver has accepted the attempt's stream.
func (t *tracker) opened() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = t.skipSleepLocked()
	t.open = true
}

// phase reports whether the attempt has a stream, and for how long it has had one or has waited for one.
func (t *tracker) phase() (open bool, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.skipSleepLocked()
	return t.open, now.Sub(t.began)
}

// note records work of either side.
func (t *tracker) note(r Report) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = r
	t.moved = t.skipSleepLocked()
	if r.Step == StepCopying && r.Bytes > t.furthest {
		t.furthest, t.advanced = r.Bytes, t.moved
	}
}

func (t *tracker) setUnconfirmed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Unconfirmed = true
}

// end ends an attempt. It reports whether that has advanced the transfer, and the time since the last advance.
// Without reports, bytes that the attempt has handed over may have moved until now.
func (t *tracker) end() (advanced bool, stuck time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.skipSleepLocked()
	if t.now.Unconfirmed && !t.advanced.Before(t.began) {
		t.advanced, t.moved = now, now
	}
	return t.advanced.After(t.began), now.Sub(t.advanced)
}

func (t *tracker) progress() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.now
	now := t.skipSleepLocked()
	p.Idle = now.Sub(t.moved)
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

// superviseOpening reports on an attempt that has no stream yet. It returns nil when it has one or ctx ends,
// and a fault when the local agent does not answer.
func (t *transfer) superviseOpening(ctx context.Context) error {
	told := false
	for {
		open, age := t.tracker.phase()
		switch {
		case open:
			return nil
		case (age-agentGrace)/2 > t.Timeout: // an agent that is joining takes up to Timeout for that, too
			return api.NewFault(api.CodeUnreachable, "", "cp failed: the local agent does not respond, and may be stopped or overloaded; "+
				"repeat the command to resume the transfer", nil)
		case age >= idleNotice && !told && t.Waiting != nil:
			told = true
			t.Waiting(fmt.Sprintf("no stream to %s has opened for %v", display.Word(t.node), idleNotice))
		}
		if !await.Sleep(ctx, progressInterval) {
			return nil
		}
	}
}

// supervise reports on an attempt whose stream is open. It returns nil when ctx ends, and a fault
// when the attempt has not moved for too long.
func (t *transfer) supervise(ctx context.Context) error {
	told := false
	for await.Sleep(ctx, progressInterval) {
		p := t.tracker.progress()
		if t.Progress != nil {
			t.Progress(p)
		}
		// Timeout is the least that an attempt gets, however short Retry is or much of it is used up.
		_, age := t.tracker.phase()
		idle := min(p.Idle, age)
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
		return fmt.Sprintf("%s runs an older release, which does not report progress", node)
	case p.Step == StepWaiting:
		return fmt.Sprintf("%s has accepted the transfer, but has not responded for %v", node, idle)
	}
	return fmt.Sprintf("%s has reported no progress for %v", node, idle)
}

func idleFault(p Progress) *api.Fault {
	advice := api.Advise("check the link with %s. Repeat the command to resume the transfer, and increase --retry to allow more time", api.Command("ping"))
	if p.Step == StepWaiting {
		advice = api.Advise("a node that runs an older release does not respond if it cannot connect to this one (check with %s), "+
			"or while it reads a large partial file (increase --retry)", api.Command("doctor"))
	}
	return api.Explain(api.CodeTimeout, "", "cp failed: "+whyIdle(p), advice, nil)
}

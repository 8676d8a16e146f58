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

type Progress struct {
	Node  string
	Nodes int // the total number of nodes that receive the file
	Report

	Idle time.Duration
}

const (
	progressInterval = 200 * time.Millisecond // between two calls of Sender.Progress
	idleNotice       = 10 * time.Second       // time without progress before Sender.Waiting is called
	retryNotice      = 30 * time.Second       // time before Sender.Retrying is called again for the same reason
	agentGrace       = 5 * time.Second        // for the local agent to report that it could not open a stream

	// sleepGap is the minimum gap between two uses of a tracker that counts as a suspension of this process.
	sleepGap = 5 * time.Second
)

// tracker records the progress of a transfer across all attempts. It is safe for concurrent use.
//
// Its durations exclude time during which this process was suspended, which is not the receiver's fault.
type tracker struct {
	mu       sync.Mutex
	now      Progress
	moved    time.Time // when either side last reported work, such as checking a partial file
	furthest int64     // the highest byte count that the receiver has reached
	advanced time.Time // when furthest last grew
	began    time.Time // when the attempt started, or when its stream was opened
	open     bool      // the attempt has a stream
	used     time.Time
}

func newTracker(node string, nodes int) *tracker {
	now := time.Now()
	return &tracker{now: Progress{Node: node, Nodes: nodes}, moved: now, advanced: now, began: now, used: now}
}

// skipSleepLocked shifts the recorded times forward if this process was suspended, and returns the current time. The
// caller holds mu.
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

func (t *tracker) begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = Report{Step: StepWaiting}
	t.began = t.skipSleepLocked()
	t.open = false
}

func (t *tracker) opened() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = t.skipSleepLocked()
	t.open = true
}

func (t *tracker) phase() (open bool, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.skipSleepLocked()
	return t.open, now.Sub(t.began)
}

func (t *tracker) note(r Report) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now.Report = r
	t.moved = t.skipSleepLocked()
	if r.Step == StepCopying && r.Bytes > t.furthest {
		t.furthest, t.advanced = r.Bytes, t.moved
	}
}

// end finishes an attempt. It returns whether the attempt advanced the transfer, and the time since the last advance.
func (t *tracker) end() (advanced bool, stuck time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.skipSleepLocked()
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

type counter struct {
	tracker *tracker
	report  Report
}

func (c *counter) Write(b []byte) (int, error) {
	c.report.Bytes += int64(len(b))
	c.tracker.note(c.report)
	return len(b), nil
}

// superviseOpening monitors an attempt that has no stream yet. It returns nil when the stream opens or ctx is done,
// and a fault if the local agent does not respond.
func (t *transfer) superviseOpening(ctx context.Context) error {
	told := false
	for {
		open, age := t.tracker.phase()
		switch {
		case open:
			return nil
		case (age-agentGrace)/2 > t.Timeout: // an agent that is still joining may take another Timeout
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

// supervise monitors an attempt whose stream is open. It returns nil when ctx is done, and a fault if the attempt
// makes no progress for too long.
func (t *transfer) supervise(ctx context.Context) error {
	told := false
	for await.Sleep(ctx, progressInterval) {
		p := t.tracker.progress()
		if t.Progress != nil {
			t.Progress(p)
		}
		// Each attempt gets at least Timeout, even if little or none of Retry remains.
		_, age := t.tracker.phase()
		idle := min(p.Idle, age)
		switch {
		case p.Idle > t.Retry && idle > t.Timeout:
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

func whyIdle(p Progress) string {
	node, idle := display.Word(p.Node), p.Idle.Truncate(time.Second)
	if p.Step == StepWaiting {
		return fmt.Sprintf("%s has accepted the transfer, but has not responded for %v", node, idle)
	}
	return fmt.Sprintf("%s has reported no progress for %v", node, idle)
}

func idleFault(p Progress) *api.Fault {
	advice := api.Advise("check the link with %s. Repeat the command to resume the transfer, and increase --retry to allow more time", api.Command("ping"))
	return api.Explain(api.CodeTimeout, "", "cp failed: "+whyIdle(p), advice, nil)
}

package stream

import "time"

// These sizes, in bytes, define the progress that the stall timeout requires.
const (
	StallStep = 64 << 10  // must be transferred within each timeout
	WholeStep = 1 << 20   // the deadline for the whole queue grows by one timeout per WholeStep queued
	SlowStep  = maxRecord // replaces StallStep for a slow peer; smaller progress is not visible through TLS
)

// stallWatch holds the state of a Writer's stall timeout. Writer.mu guards it.
type stallWatch struct {
	stall time.Duration // time allowed for transferring step bytes; 0 disables the timeout
	step  uint64        // bytes that the peer must accept within each timeout

	// Acknowledged, if not nil, returns how many bytes the peer's kernel has acknowledged.
	Acknowledged func() uint64

	stalling  bool      // a write deadline is set
	stallAt   uint64    // the offset at which the current step started
	stallAcks uint64    // the result of Acknowledged at that time
	stallDue  time.Time // deadline for the current step
	wholeAt   uint64    // the offset that must be reached by wholeDue
	wholeDue  time.Time // deadline for the whole queue; zero for a slow peer
}

// AllowSlowPeer requires the peer to read only SlowStep bytes per timeout. Call it before the first message.
func (w *Writer) AllowSlowPeer() { w.step = SlowStep }

// AllowSlowPeer requires the peer to send only SlowStep bytes per timeout. Call it before Next.
func (r *Reader) AllowSlowPeer() { r.step = SlowStep }

// watchStallLocked sets the write deadline to the earlier of the deadlines for the current step and for the whole
// queue. The caller holds mu.
func (w *Writer) watchStallLocked() {
	if w.stall == 0 {
		return
	}
	if w.step != SlowStep && (!w.stalling || w.written >= w.wholeAt) {
		w.wholeAt = w.accepted
		w.wholeDue = time.Now().Add(w.stall * time.Duration(2+w.queuedLocked()/WholeStep))
	}
	if !w.stalling || w.written-w.stallAt >= w.step {
		w.beginStepLocked()
	}
	w.stalling = true
	due := w.stallDue
	if !w.wholeDue.IsZero() && w.wholeDue.Before(due) {
		due = w.wholeDue
	}
	_ = w.conn.SetWriteDeadline(due)
}

func (w *Writer) endStallLocked() {
	if w.stalling {
		w.stalling = false
		_ = w.conn.SetWriteDeadline(time.Time{})
	}
}

func (w *Writer) beginStepLocked() {
	w.stallAt, w.stallDue = w.written, time.Now().Add(w.stall)
	if w.Acknowledged != nil {
		w.stallAcks = w.Acknowledged()
	}
}

// extendIfAcknowledged is called when the write deadline has expired. If the peer has acknowledged step bytes anyway,
// it restarts the timeout and returns true. The kernel wakes a writer only after sending hundreds of KiB, which on a
// slow link can take longer than the timeout.
func (w *Writer) extendIfAcknowledged() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	overdue := !w.wholeDue.IsZero() && !time.Now().Before(w.wholeDue)
	if !w.stalling || overdue || w.Acknowledged == nil || w.Acknowledged() < w.stallAcks+w.step {
		return false
	}
	w.beginStepLocked()
	w.watchStallLocked()
	return true
}

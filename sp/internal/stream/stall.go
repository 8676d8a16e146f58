package stream

import "time"

// The units of the stall timeout.
const (
	StallStep = 64 << 10  // must move within one timeout
	WholeStep = 1 << 20   // of all that waits; each gives it another StallTimeout in all
	SlowStep  = maxRecord // StallStep for a slow peer; less could not be seen through TLS
)

// stallWatch is the state of a Writer's stall timeout. Writer.mu guards it.
type stallWatch struct {
	stall time.Duration // how long the peer may take no step; 0: for ever
	step  uint64        // bytes

	// Acknowledged, if not nil, returns how many bytes the peer's kernel has acknowledged.
	Acknowledged func() uint64

	stalling  bool      // a deadline is set
	stallAt   uint64    // the offset at which the present step began
	stallAcks uint64    // Acknowledged at that time
	stallDue  time.Time // the end of that step
	wholeAt   uint64    // all up to here must be written
	wholeDue  time.Time // until then; zero for a slow peer
}

// AllowSlowPeer asks no more of the peer than to take a SlowStep in each timeout. Call it before the first message.
func (w *Writer) AllowSlowPeer() { w.step = SlowStep }

// AllowSlowPeer asks no more of the peer than to send a SlowStep in each timeout. Call it before Next.
func (r *Reader) AllowSlowPeer() { r.step = SlowStep }

// watchStallLocked sets the write deadline: the earlier of that for the next step and that for the
// whole queue. The caller holds mu.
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

// endStallLocked undoes watchStallLocked. The caller holds mu.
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

// extendIfAcknowledged reports whether the peer has taken a step although the write deadline has passed, and then
// begins the next. The kernel wakes a writer only after hundreds of KiB, which on a thin link takes longer.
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

package stream

import (
	"runtime"
	"sync/atomic"
	"time"
)

// Sending a flood of messages to several peers keeps a CPU busy with write calls, each of which costs as much as
// hundreds of small messages. The writers therefore pause between writes in order to batch more messages.
// The peers unicast-1to20 and unicast-20to1 of the benchmark program measure the effect.
const (
	floodWrites  = 4 // a flood is at least this many back-to-back writes
	floodWriters = 3
	floodQueue   = 4 << 20 // minimum queue limit for pausing; a smaller queue could overflow during the pause
	gatherTime   = time.Millisecond

	// gatherBackoff is how long a writer skips pauses after one in which little was queued, because the sender may be
	// waiting for replies.
	gatherBackoff = 10 * gatherTime
)

var gatherers atomic.Int32 // number of writers in this process that are in gather

// gather yields or pauses between writes, so that the next batch can grow and other connections can run.
func (w *Writer) gather(writes int) {
	defer gatherers.Add(-1)
	flood := gatherers.Add(1) >= floodWriters && writes >= floodWrites && w.limit >= floodQueue
	if !flood || time.Now().Before(w.noPauseUntil) {
		runtime.Gosched()
		return
	}
	time.Sleep(gatherTime)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queuedLocked() < InPlace {
		w.noPauseUntil = time.Now().Add(gatherBackoff)
	}
}

package sp

import (
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A resendGuard keeps a Pusher or Pair from resending a message that ends every connection; see package culprit.
type resendGuard struct {
	mu       sync.Mutex
	detector culprit.Detector

	messages, bytes uint64 // dropped, and not yet reported
}

// begin starts the trial of a new connection, before any message is queued on it.
func (g *resendGuard) begin(l *link) culprit.Trial {
	if l.predecessor != nil { // a renewal, whose writer may be suspended already
		return culprit.Trial{}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	trial := g.detector.Begin()
	if trial.Idle > 0 {
		l.out.Suspend()
		l.s.wg.Go(func() {
			await.Sleep(l.ctx, trial.Idle)
			l.out.Resume()
		})
	}
	return trial
}

// end returns the unsent messages of a closed connection that may be resent.
func (g *resendGuard) end(l *link, trial culprit.Trial, unsent [][]byte) [][]byte {
	written, _ := l.out.Offsets()
	isStuck := len(unsent) > 0 && written < uint64(wire.LengthSize+len(unsent[0]))
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.detector.End(trial, isStuck) {
		return unsent
	}
	size := uint64(len(unsent[0]))
	g.messages, g.bytes = g.messages+1, g.bytes+size
	l.s.stats.sendLost.Add(1)
	l.s.stats.sendLostBytes.Add(size)
	l.s.log.Warn("sp: message dropped", "to", l.name(), "bytes", size, "err", culprit.Err)
	return unsent[1:]
}

// report returns a *DrainError for the messages that were dropped since the last report, or nil.
func (g *resendGuard) report(s *Socket) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.messages == 0 {
		return nil
	}
	err := &DrainError{URL: s.label(), Messages: g.messages, Bytes: g.bytes, Err: culprit.Err}
	g.messages, g.bytes = 0, 0
	return err
}

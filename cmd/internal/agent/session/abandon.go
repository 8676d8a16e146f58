package session

import (
	"bytes"
	"slices"

	"github.com/parley-mesh/parley/internal/control/frame"
)

func (a *attachment) Abandon() (unwritten int) {
	a.abandoning.Do(func() { a.unwritten = a.out.abandon() })
	return a.unwritten[a.ref]
}

// abandon closes the connection, and counts the streamed messages that were not completely written.
func (o *output) abandon() map[frame.Ref]int {
	o.mu.Lock()
	large := slices.Clone(o.large)
	var frames []byte
	if len(large) == 0 || !large[0].pieces.HasStarted() { // otherwise o.taken is part of a large frame, which is counted below
		frames = slices.Clone(o.taken)
	}
	taken := uint64(len(frames))
	for _, f := range large {
		frames = append(frames, f.before...)
	}
	frames = append(frames, o.buf...)
	start := o.written - uint64(len(o.taken)-len(o.rest))
	o.closed = true // prevents further writes
	o.mu.Unlock()

	// A blocked write reports its progress only when it returns, so interrupt it.
	_ = o.conn.Close()
	o.mu.Lock()
	for o.inWrite {
		o.drained.Wait()
	}
	written := frames[:min(o.written-start, taken)]
	o.mu.Unlock()
	o.close()

	unwritten := countStreamed(frames)
	for ref, n := range countStreamed(written) {
		unwritten[ref] -= n
	}
	for _, f := range large {
		if f.isStreamed && !f.isWritten {
			unwritten[f.ref]++
		}
	}
	return unwritten
}

// countStreamed counts the complete messages of each stream in frames, except those whose publishers await a result.
func countStreamed(frames []byte) map[frame.Ref]int {
	counts := make(map[frame.Ref]int)
	r := frame.NewReader(bytes.NewReader(frames))
	var f frame.FromAgent
	for r.ReadAgent(&f) == nil {
		if f.Type == frame.TypeMessage && f.Message.ID == "" {
			counts[f.Ref]++
		}
	}
	return counts
}

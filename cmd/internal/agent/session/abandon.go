package session

import (
	"bytes"
	"slices"

	"github.com/parley-mesh/parley/internal/control/frame"
)

// Abandon implements api.Sink.
func (a *attachment) Abandon() (unwritten int) {
	a.abandoning.Do(func() { a.unwritten = a.out.abandon() })
	return a.unwritten[a.ref]
}

// abandon closes the connection, and counts the streamed messages that were not wholly written.
func (o *output) abandon() map[frame.Ref]int {
	o.mu.Lock()
	large := slices.Clone(o.large)
	var frames []byte
	if len(large) == 0 || !large[0].pieces.HasStarted() { // or else a piece is being written
		frames = slices.Clone(o.taken)
	}
	taken := uint64(len(frames))
	for _, f := range large {
		frames = append(frames, f.before...)
	}
	frames = append(frames, o.buf...)
	start := o.written - uint64(len(o.taken)-len(o.rest))
	o.closed = true // no further write begins
	o.mu.Unlock()

	// Only the end of a blocked write tells how far it has come.
	_ = o.conn.Close()
	o.mu.Lock()
	for o.inWrite {
		o.room.Wait()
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

// countStreamed counts the whole messages of each stream in frames, except those whose publishers await a result.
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

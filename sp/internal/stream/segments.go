package stream

import (
	"encoding/binary"
	"slices"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

type segment struct {
	buf    []byte
	chunk  *Chunk // returned to the pool when the segment has been written
	frames int    // number of messages that end in this segment
	more   bool   // the segment continues a message from the previous one
	lent   bool   // buf belongs to a caller that is waiting for the write
}

// addLocked appends a message to the queue, referencing large parts instead of copying them where possible. If lent is
// true, the caller must not modify parts until they are written. constant means that parts never change, so lent is
// false. The caller holds mu.
func (w *Writer) addLocked(size int, head []byte, parts [][]byte, constant bool) (lent bool) {
	w.frames++
	w.accepted += uint64(size)
	if size <= InPlace {
		b := w.spaceLocked(size)
		b = binary.BigEndian.AppendUint64(b, uint64(size-wire.LengthSize))
		b = append(b, head...)
		for _, p := range parts {
			b = append(b, p...)
		}
		w.extendLocked(b, 1)
		return false
	}
	small := wire.LengthSize + len(head)
	b := binary.BigEndian.AppendUint64(w.spaceLocked(small), uint64(size-wire.LengthSize))
	w.extendLocked(append(b, head...), 0)
	first := len(w.segments) - 1
	for _, p := range parts {
		switch {
		case len(p) == 0:
		case len(p) <= InPlace:
			w.extendLocked(append(w.spaceLocked(len(p)), p...), 0)
		case constant:
			w.segments = append(w.segments, segment{buf: p})
		case w.raw == nil:
			w.segments = append(w.segments, segment{buf: slices.Clone(p)})
		default:
			w.segments = append(w.segments, segment{buf: p, lent: true})
			lent = true
		}
	}
	for i := first + 1; i < len(w.segments); i++ {
		w.segments[i].more = true
	}
	w.segments[len(w.segments)-1].frames++
	return lent
}

// spaceLocked returns an empty slice with capacity n at the end of the tail chunk.
func (w *Writer) spaceLocked(n int) []byte {
	if w.tail != nil && w.tailUsed+n > ChunkSize {
		w.dropTailLocked()
	}
	if w.tail == nil {
		w.tail, w.tailUsed, w.tailWarm, w.tailLast = GetChunk(), 0, 0, -1
	}
	if w.tailUsed+n > w.tailWarm {
		w.warmTailLocked(n)
	}
	return w.tail[w.tailUsed : w.tailUsed : w.tailUsed+n]
}

// warmTailLocked prefetches the next n bytes of the tail chunk, plus up to 4 KiB, by clearing them. The chunk is
// usually in another CPU's cache. Fetching it one cache line at a time would stall every unlock, and account for a
// third of the cost of a small message.
func (w *Writer) warmTailLocked(n int) {
	end := min(ChunkSize, w.tailUsed+n+min(w.tailUsed, 4<<10))
	clear(w.tail[w.tailWarm:end])
	w.tailWarm = end
}

// extendLocked adds b, which must come from spaceLocked, to the queue. frames is the number of messages that end in
// b.
func (w *Writer) extendLocked(b []byte, frames int) {
	n := len(w.segments)
	last := w.popped + int64(n) - 1
	if n > 0 && w.tailLast == last && !w.segments[n-1].more { // extend the last segment, unless it is the remainder of a large message
		s := &w.segments[n-1]
		s.buf = s.buf[:len(s.buf)+len(b)]
		s.frames += frames
	} else {
		start := w.tailUsed
		w.segments = append(w.segments, segment{buf: w.tail[start : start+len(b)], frames: frames})
		w.tailLast = last + 1
	}
	w.tailUsed += len(b)
}

// dropTailLocked passes ownership of the tail chunk to the last segment that uses it.
func (w *Writer) dropTailLocked() {
	if i := w.tailLast - w.popped; i >= 0 && w.tailLast >= 0 {
		w.segments[i].chunk = w.tail
	} else {
		PutChunk(w.tail)
	}
	w.tail = nil
}

// advanceLocked records n written bytes, removes the completely written segments and wakes the waiters. The caller
// holds mu.
func (w *Writer) advanceLocked(n int) {
	w.written += uint64(n)
	w.partial += n
	done, frames, bytes := 0, 0, 0
	for i, rest := 0, w.partial; i < len(w.segments) && rest >= len(w.segments[i].buf); i++ {
		rest -= len(w.segments[i].buf)
		if i+1 < len(w.segments) && w.segments[i+1].more {
			continue // the segments of one message are removed together
		}
		done, w.partial = i+1, rest
	}
	for i := range w.segments[:done] {
		s := &w.segments[i]
		frames += s.frames
		bytes += len(s.buf)
		if s.chunk != nil {
			PutChunk(s.chunk)
		}
		*s = segment{}
	}
	if done == len(w.segments) {
		w.segments = w.segments[:0]
		w.tailLast = -1
	} else if done > 0 {
		w.segments = append(w.segments[:0], w.segments[done:]...)
		clear(w.segments[len(w.segments):min(cap(w.segments), len(w.segments)+done)])
	}
	w.popped += int64(done)
	if done > 0 {
		w.frames -= frames
		w.stats.MessagesOut.Add(uint64(frames))
		w.stats.BytesOut.Add(uint64(bytes - frames*wire.LengthSize))
	}
	w.wakeLocked()
}

func (w *Writer) Pending() (messages, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.frames == 0 {
		return 0, 0
	}
	// Only the first segment can contain completely written messages; see advanceLocked.
	first, done := w.segments[0].buf, 0
	for messages = w.frames; ; messages-- {
		end := done + wire.LengthSize + int(binary.BigEndian.Uint64(first[done:]))
		if end > w.partial {
			return messages, w.queuedLocked() + w.partial - done - messages*wire.LengthSize
		}
		done = end
	}
}

// Unsent removes and returns, in order, the messages that were not completely written. The Writer must be closed, and
// Wait must have returned.
func (w *Writer) Unsent() (messages [][]byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.awaitCallLocked()
	all := make([]byte, 0, w.queuedLocked()+w.partial)
	for _, s := range w.segments {
		all = append(all, s.buf...)
	}
	sent := w.partial + int(max(w.uncertain, w.written)-w.written)
	for at := 0; at < len(all); {
		from := at + wire.LengthSize
		if at = from + int(binary.BigEndian.Uint64(all[at:])); at > sent {
			messages = append(messages, all[from:at:at])
		} else { // advanceLocked counts only complete segments, so count this message here
			w.stats.MessagesOut.Add(1)
			w.stats.BytesOut.Add(uint64(at - from))
		}
	}
	w.segments, w.partial, w.frames, w.tail = nil, 0, 0, nil
	return messages
}

func SizeOf(parts [][]byte) (size int) {
	for _, p := range parts {
		size += len(p)
	}
	return size
}

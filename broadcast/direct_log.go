package broadcast

import (
	"time"

	"github.com/parley-mesh/parley/codec"
)

const (
	maxLogBytes   = 8 << 20 // messages kept for slow members, which miss the oldest ones beyond this limit
	entryOverhead = 128     // bytes counted per stored message in addition to its payload
)

// logEntry is a best-effort message that is sent directly.
type logEntry struct {
	payload        []byte    // the encoding used for gossip; never modified
	seal, envelope []byte    // subslices of payload
	born           time.Time // when the original sender broadcast it, by the local clock

	queued         time.Time // when it was added to the log
	offset         uint64    // total size of all earlier entries
	mayUseDatagram bool      // the entry is within the rate limit for datagrams
}

func newLogEntry(payload []byte, sealed bool, born time.Time) logEntry {
	e := logEntry{payload: payload, envelope: payload, born: born}
	if sealed {
		e.seal, e.envelope, _ = codec.ParseSealed(payload)
	}
	return e
}

// outgoingLog holds the messages that some member has not acknowledged. Entries have consecutive positions. The log is
// not safe for concurrent use. Entries never change, however, so the slice that outgoingLog.from returns can be read
// without a lock.
type outgoingLog struct {
	entries []logEntry
	first   uint64 // the position of entries[0]
	bytes   uint64 // total size of all entries ever added
}

func (l *outgoingLog) end() uint64 { return l.first + uint64(len(l.entries)) }

func (l *outgoingLog) add(e logEntry, now time.Time) {
	e.queued, e.offset = now, l.bytes
	l.entries = append(l.entries, e)
	l.bytes += uint64(len(e.payload) + entryOverhead)
}

// from returns the entries starting at position, which must be between first and end.
func (l *outgoingLog) from(position uint64) []logEntry { return l.entries[position-l.first:] }

func (l *outgoingLog) bytesFrom(position uint64) int {
	if position == l.end() {
		return 0
	}
	return int(l.bytes - l.from(position)[0].offset)
}

func (l *outgoingLog) trim(position uint64, now time.Time) {
	for position < l.end() && (l.bytesFrom(position) > maxLogBytes || now.Sub(l.from(position)[0].born) >= maxRecentAge) {
		position++
	}
	l.entries, l.first = l.from(position), position
	if len(l.entries) == 0 {
		l.entries = nil
	}
}

package broadcast

import "time"

// A log drops its oldest messages beyond either of these limits.
const (
	maxLogBytes = 8 << 20
	retention   = 2 * time.Minute // measured from when the message was broadcast

	entryOverhead = 128 // bytes counted per stored message in addition to its payload
)

// logEntry is a best-effort message.
type logEntry struct {
	payload        []byte    // the signed envelope; never modified
	seal, envelope []byte    // subslices of payload
	born           time.Time // when the original sender broadcast it, by the local clock
	account        *account  // of the original sender
	number         uint64    // among that sender's messages

	queued         time.Time // when it was added to the log
	offset         uint64    // total size of all earlier entries
	mayUseDatagram bool      // the entry is within the rate limit for datagrams
}

// A messageLog holds entries at consecutive positions. It is not safe for concurrent use. Entries never change, however,
// so the slice that messageLog.from returns can be read without a lock.
type messageLog struct {
	entries []*logEntry
	first   uint64 // the position of entries[0]
	bytes   uint64 // total size of all entries ever added
}

func (l *messageLog) end() uint64 { return l.first + uint64(len(l.entries)) }

func (l *messageLog) add(e logEntry, now time.Time) {
	e.queued, e.offset = now, l.bytes
	l.entries = append(l.entries, &e)
	l.bytes += uint64(len(e.payload) + entryOverhead)
}

// from returns the entries starting at position, which must be between first and end.
func (l *messageLog) from(position uint64) []*logEntry { return l.entries[position-l.first:] }

func (l *messageLog) bytesFrom(position uint64) int {
	if position == l.end() {
		return 0
	}
	return int(l.bytes - l.from(position)[0].offset)
}

// trim drops the entries before position, and those beyond the log's limits. It returns them.
func (l *messageLog) trim(position uint64, now time.Time) (dropped []*logEntry) {
	for position < l.end() && (l.bytesFrom(position) > maxLogBytes || now.Sub(l.from(position)[0].born) >= retention) {
		position++
	}
	dropped = l.entries[:position-l.first]
	l.entries, l.first = l.from(position), position
	if len(l.entries) == 0 {
		l.entries = nil
	}
	return dropped
}

package wirefmt

import (
	"encoding/binary"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// OutboxRun asks a receiver whether a handler is running for one of the sending outbox's messages, or cancels
// that handler. The answer is also an OutboxRun.
type OutboxRun struct {
	ID     [16]byte // the OutboxStream if the message is for a node; OutboxJob.ID if it is for a group
	Seq    uint64   // the message's sequence number; 0 means any message in a request, and no message in an answer
	Cancel bool     // in a request: cancel the handler of Seq
	Queued bool     // in an answer: the handler is waiting for a slot

	// Elapsed is how long the handler has run, rounded up to milliseconds on the wire.
	Elapsed time.Duration
}

const (
	runCancel = 1 << iota
	runQueued
)

// Append appends the encoding to dst.
func (r OutboxRun) Append(dst []byte) []byte {
	var flags byte
	if r.Cancel {
		flags |= runCancel
	}
	if r.Queued {
		flags |= runQueued
	}
	b := append64(append(append(dst, Version, flags), r.ID[:]...), r.Seq)
	return binary.BigEndian.AppendUint32(b, wireTimeout(r.Elapsed))
}

// ParseOutboxRun decodes and validates untrusted input. Errors: *VersionError, *FormatError.
func ParseOutboxRun(b []byte) (OutboxRun, error) {
	r := newReader("outbox run", b)
	flags := r.Uint(1)
	if flags > runCancel|runQueued {
		r.Check("", scan.ErrFlags)
	}
	run := OutboxRun{Cancel: flags&runCancel != 0, Queued: flags&runQueued != 0, ID: r.ID(), Seq: r.Uint(8)}
	run.Elapsed = time.Duration(r.Uint(4)) * time.Millisecond
	return parsed(&r, run)
}

package wirefmt

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// MaxOutboxAcks is the maximum number of acknowledgments in one OutboxJob.
const MaxOutboxAcks = 32

// OutboxJob is one attempt to deliver an outbox message to a member of a group. Without Item, it is a query
// for the result of that attempt.
type OutboxJob struct {
	ID       [16]byte    // the message's random ID, which is the same in every attempt
	Seq      uint64      // the message's sequence number in its outbox
	Attempt  uint64      // identifies the attempt
	Instance uint64      // the member's instance ID when the attempt began
	Acks     [][16]byte  // messages that the sender has recorded as handled by this member
	Item     *OutboxItem // the message, which must not be a skip marker; nil in a query

	// Isolated asks the member to run no other job in the same worker.
	Isolated bool

	// Strict removes the time limit from the isolation. It is set only together with Isolated.
	Strict bool
}

// These flags are stored in the high bits of an OutboxJob's acknowledgment count.
const (
	jobIsolated = 0x80
	jobStrict   = 0x40
)

// Append appends the encoding to dst. On error, dst is returned unchanged. Errors: *FormatError.
func (j *OutboxJob) Append(dst []byte) ([]byte, error) {
	if err := j.check(); err != nil {
		return dst, &scan.FormatError{What: "outbox job", Err: err}
	}
	acks := byte(len(j.Acks))
	if j.Isolated {
		acks |= jobIsolated
	}
	if j.Strict {
		acks |= jobStrict
	}
	if j.Item != nil {
		const usualOverhead = 96
		dst = slices.Grow(dst, usualOverhead+16*len(j.Acks)+len(j.Item.Topic)+len(j.Item.Body))
	}
	b := append(append(dst, Version, acks), j.ID[:]...)
	b = append64(b, j.Seq, j.Attempt, j.Instance)
	for _, id := range j.Acks {
		b = append(b, id[:]...)
	}
	if j.Item != nil {
		b = j.Item.append(b)
	}
	return b, nil
}

func (j *OutboxJob) check() error {
	switch {
	case len(j.Acks) > MaxOutboxAcks:
		return &codec.LimitError{What: "list", Unit: "acknowledgements", Size: len(j.Acks), Limit: MaxOutboxAcks}
	case j.Item == nil:
		return nil
	case j.Item.Skip > 0:
		return errItem
	}
	return j.Item.check(new(uint64))
}

// ParseOutboxJob decodes and validates untrusted input. The body aliases b.
// Errors: *VersionError, *FormatError.
func ParseOutboxJob(b []byte) (OutboxJob, error) {
	r := newReader("outbox job", b)
	acks := r.Uint(1)
	j := OutboxJob{ID: r.ID(), Seq: r.Uint(8), Attempt: r.Uint(8), Instance: r.Uint(8)}
	j.Isolated = acks&jobIsolated != 0
	j.Strict = acks&jobStrict != 0
	for range acks &^ (jobIsolated | jobStrict) {
		j.Acks = append(j.Acks, r.ID())
	}
	if len(r.Input) > 0 {
		j.Item = new(r.outboxItem())
	}
	r.Check("", j.check())
	return parsed(&r, j)
}

// OutboxResult is a member's answer to an OutboxJob.
type OutboxResult struct {
	State AttemptState
	Most  uint32 // the largest job that the member accepts, in bytes; 0: not stated
	Text  string // why the message was not handled; sanitized and truncated by Append as in Reply
	Note  OutboxNote

	Pause  time.Duration // the delay that the handler requests with AttemptNotBegun; mutually exclusive with Note
	Output *OutboxOutput // the handler's result; set with AttemptHandled if the job requested it
}

// AttemptState is the outcome of an OutboxJob.
type AttemptState uint8

const (
	AttemptPending  AttemptState = iota // there is no result yet; a query waits for it
	AttemptHandled                      // the message was handled and committed to disk
	AttemptFailed                       // the handler failed
	AttemptNotBegun                     // the handler has not accepted this attempt, and never will
	AttemptLost                         // the handler may have run, but nothing was committed
)

// Append appends the encoding to dst.
func (r OutboxResult) Append(dst []byte) []byte {
	b := append(dst, versionWithOutput(r.Output != nil), byte(r.State))
	b = binary.BigEndian.AppendUint32(b, r.Most)
	if r.Output != nil {
		b = r.Output.append(b)
	}
	return append(b, notedText(r.Note, r.Pause, r.Text)...)
}

// ParseOutboxResult decodes and validates untrusted input. Errors: *VersionError, *FormatError.
func ParseOutboxResult(b []byte) (OutboxResult, error) {
	r, hasOutput := newOutputReader("outbox result", b)
	o := OutboxResult{State: AttemptState(r.Uint(1)), Most: uint32(r.Uint(4))}
	if hasOutput {
		o.Output = new(r.outboxOutput())
	}
	o.Note, o.Pause, o.Text = cutNote(r.text(uint64(len(r.Input))))
	if o.State > AttemptLost {
		r.Check("", fmt.Errorf("%w %d", errVerdict, o.State))
	}
	return parsed(&r, o)
}

package wirefmt

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Limits of the outbox formats.
const (
	MaxOutboxItems = 1024         // the maximum number of items in a batch
	MaxOutboxKey   = valid.MaxKey // the maximum size of an idempotency key, in bytes

	// OutboxBatchSize is the size of a batch's header, in bytes.
	OutboxBatchSize = 40
	// OutboxOverhead is the maximum number of bytes that a batch of one message adds to the message's body and
	// headers.
	OutboxOverhead = OutboxBatchSize + 19 + valid.MaxTopic + MaxOutboxKey
)

const (
	streamedVersion = 2
	outputVersion   = 2 // the version of a reply or result that has outputs

	outboxMessageHeader = 19
	outboxAttemptSize   = 9
	outboxJobNumberSize = 9
	outboxSkipSize      = 10
	outboxRangeSize     = 16
)

// OutboxStream is the random id of a stream: the items that one outbox sends to one receiver.
type OutboxStream [16]byte

// OutboxBatch is the unit that an outbox sends. It contains the next items of a stream.
type OutboxBatch struct {
	Stream OutboxStream
	Acked  uint64 // the sender knows the outcome of all items up to this one
	First  uint64 // number of the first item, Acked+1 unless Streamed; the others follow without a gap
	Items  []OutboxItem

	// Streamed indicates that other batches may be in flight. The receiver holds this batch until the preceding ones
	// are done, and may process it over several commits.
	Streamed bool

	// ReplyKiB is the maximum reply size that the sender accepts, in KiB, or 0 for a reply without Outputs.
	ReplyKiB uint16
}

// OutboxItem is either a message or a marker for messages that are to be skipped.
type OutboxItem struct {
	Skip   uint64     // the number of skipped messages, or 0 for a message; a marker sets only Skip and Reason
	Reason SkipReason // why the messages are skipped

	TTL   time.Duration // the remaining time to live, rounded up to milliseconds on the wire; 0 means no limit
	Put   time.Time     // when the message was stored, by the sender's clock, in milliseconds
	Topic string
	Key   string // the sender's idempotency key; may be empty
	Body  []byte // nil when empty, after ParseOutboxBatch

	Headers codec.Headers

	Attempt   uint32 // the attempt number, starting at 1; 0 if not reported
	MaxOutput uint32 // size limit in bytes for the handler's output, or 0 to request no output; requires Attempt

	// Number is the number in the message's job ID, or 0. An OutboxJob has the number in Seq instead.
	Number uint64
}

// SkipReason describes why messages are skipped.
type SkipReason uint8

const (
	SkipGone      SkipReason = 1 + iota // the sender removed or dead-lettered the messages
	SkipExpired                         // the messages expired
	SkipFailed                          // the messages ran out of attempts
	SkipElsewhere                       // an earlier inbox of the receiver acknowledged the messages
	SkipLost                            // this inbox acknowledged the messages, but lost the record
)

// String returns the reason, such as "expired".
func (r SkipReason) String() string { return nameOf(r, skipNames, "skip reason %d") }

var skipNames = []string{
	SkipGone: "gone", SkipExpired: "expired", SkipFailed: "failed",
	SkipElsewhere: "acknowledged by an earlier inbox", SkipLost: "acknowledged by this inbox, which has lost them",
}

// OutboxReply is an inbox's answer to a batch.
type OutboxReply struct {
	Inbox   [16]byte // the random ID of the inbox's file; zero for a forbidden sender, for which the inbox keeps no state
	Verdict OutboxVerdict
	Last    uint64        // the last item that is durably handled or skipped
	Check   uint32        // OutboxCheck of item Last if it was a handled message, otherwise 0
	Most    uint32        // the largest batch that the receiver accepts, in bytes; 0: not stated
	Skipped []OutboxRange // the skipped items after Acked and up to Last, ascending
	Text    string        // why the item after Last was not handled; sanitized and truncated by Append as in Reply
	Note    OutboxNote
	Pause   time.Duration  // the delay that the handler requests with OutboxNotNow; mutually exclusive with Note
	Outputs []OutboxOutput // the requested results of the messages after Acked and up to Last, in ascending order
}

// OutboxRange is a range of item numbers, both ends included.
type OutboxRange struct{ From, To uint64 }

// OutboxVerdict is the outcome of the item after OutboxReply.Last.
type OutboxVerdict uint8

const (
	OutboxTaken    OutboxVerdict = iota // there is no such item, or the batch ran out of time
	OutboxGap                           // items between Last and the batch are missing
	OutboxFailed                        // the item's handler failed
	OutboxNotNow                        // the item's handler deferred it
	OutboxDamaged                       // the receiver's record of this stream is damaged; it accepts nothing
	OutboxDiverged                      // the receiver has a different message with that number, so the sender's file is an older copy
)

var (
	errItem     = errors.New("unknown kind of item")
	errReason   = errors.New("unknown reason")
	errVerdict  = errors.New("unknown verdict")
	errSequence = errors.New("invalid sequence numbers")
	errStream   = errors.New("no stream")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// OutboxCheck returns the checksum by which both sides recognize a message: the CRC-32C of its
// time, topic, key and body. It is never 0.
func OutboxCheck(it *OutboxItem) uint32 {
	var head [10]byte
	binary.BigEndian.PutUint64(head[:], uint64(it.Put.UnixMilli()))
	head[8], head[9] = byte(len(it.Topic)), byte(len(it.Key))
	sum := crc32.Update(0, castagnoli, head[:])
	sum = crc32.Update(sum, castagnoli, []byte(it.Topic))
	sum = crc32.Update(sum, castagnoli, []byte(it.Key))
	return max(crc32.Update(sum, castagnoli, it.Body), 1)
}

// Size returns the encoded size of the item in bytes.
func (it *OutboxItem) Size() int {
	if it.Skip > 0 {
		return outboxSkipSize
	}
	size := outboxMessageHeader + len(it.Topic) + len(it.Key) + len(it.Body)
	if !it.Headers.IsZero() {
		size += 1 + HeadersSize(it.Headers)
	}
	if it.Attempt > 0 {
		size += outboxAttemptSize
	}
	if it.Number > 0 {
		size += outboxJobNumberSize
	}
	return size
}

// Append appends the encoding to dst and returns the extended slice. On error, dst is returned unchanged.
// Errors: *FormatError, *LimitError, *NameError.
func (o *OutboxBatch) Append(dst []byte) ([]byte, error) {
	if field, err := o.check(); err != nil {
		return dst, &scan.FormatError{What: "outbox batch", Field: field, Err: err}
	}
	size := OutboxBatchSize
	for i := range o.Items {
		size += o.Items[i].Size()
	}
	b := slices.Grow(dst, size)
	version := byte(Version)
	if o.Streamed {
		version = streamedVersion
	}
	b = binary.BigEndian.AppendUint16(append(b, version, 0), o.ReplyKiB)
	b = append(b, o.Stream[:]...)
	b = append64(b, o.Acked, o.First)
	b = binary.BigEndian.AppendUint32(b, uint32(len(o.Items)))
	for i := range o.Items {
		b = o.Items[i].append(b)
	}
	return b, nil
}

func (it *OutboxItem) append(b []byte) []byte {
	if it.Skip > 0 {
		return binary.BigEndian.AppendUint64(append(b, 2, byte(it.Reason)), it.Skip)
	}
	if !it.Headers.IsZero() {
		b = AppendHeaders(append(b, 3), it.Headers)
	}
	if it.Attempt > 0 {
		b = binary.BigEndian.AppendUint32(append(b, 4), it.Attempt)
		b = binary.BigEndian.AppendUint32(b, it.MaxOutput)
	}
	if it.Number > 0 {
		b = binary.BigEndian.AppendUint64(append(b, 5), it.Number)
	}
	b = append(b, 1)
	b = binary.BigEndian.AppendUint32(b, wireTimeout(it.TTL))
	b = binary.BigEndian.AppendUint64(b, uint64(it.Put.UnixMilli()))
	b = append(b, byte(len(it.Topic)), byte(len(it.Key)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(it.Body)))
	b = append(b, it.Topic...)
	b = append(b, it.Key...)
	return append(b, it.Body...)
}

func (o *OutboxBatch) check() (field string, err error) {
	if field, err := o.checkHead(len(o.Items)); err != nil {
		return field, err
	}
	next := o.First
	for i := range o.Items {
		if err := o.Items[i].check(&next); err != nil {
			return fmt.Sprintf("item %d", i), err
		}
	}
	return "", nil
}

func (o *OutboxBatch) checkHead(items int) (field string, err error) {
	switch {
	case o.Stream == OutboxStream{}:
		return "stream", errStream
	case o.First == math.MaxUint64 || o.First <= o.Acked || o.First != o.Acked+1 && !o.Streamed:
		return "first", fmt.Errorf("%w: %d after %d", errSequence, o.First, o.Acked)
	case items > MaxOutboxItems:
		return "items", &codec.LimitError{What: "batch", Unit: "items", Size: items, Limit: MaxOutboxItems}
	}
	return "", nil
}

func (it *OutboxItem) check(next *uint64) error {
	if it.Skip > 0 {
		if it.Reason < SkipGone || it.Reason > SkipLost {
			return fmt.Errorf("%w %d", errReason, uint8(it.Reason))
		}
		if it.Skip >= math.MaxUint64-*next {
			return fmt.Errorf("%w: %d from %d on", errSequence, it.Skip, *next)
		}
		*next += it.Skip
		return nil
	}
	if *next++; *next == 0 {
		return errSequence
	}
	if it.Put.UnixMilli() < 0 {
		return fmt.Errorf("%w: put before 1970", errSequence)
	}
	if len(it.Body) > MaxBody {
		return &codec.LimitError{What: "body", Size: len(it.Body), Limit: MaxBody}
	}
	return cmp.Or(valid.Key(it.Key), codec.ValidTopic(it.Topic))
}

// ParseOutboxBatch decodes and validates untrusted input. The bodies alias b.
//
// Errors: *VersionError, and otherwise a *FormatError that identifies the field and wraps a reason such as
// ErrTruncated, ErrTrailing, ErrFlags, a *LimitError or a *NameError.
func ParseOutboxBatch(b []byte) (OutboxBatch, error) {
	r := reader{Input: b, What: "outbox batch"}
	version := r.Uint(1)
	if version != streamedVersion {
		r.version(version)
	}
	r.Reserved(1)
	o := OutboxBatch{ReplyKiB: uint16(r.Uint(2)), Stream: r.ID(), Acked: r.Uint(8), First: r.Uint(8), Streamed: version == streamedVersion}
	items := r.Uint(4)
	r.Check(o.checkHead(int(min(items, MaxOutboxItems+1))))
	if r.Field = "items"; r.Has(items, "items", outboxSkipSize) {
		o.Items = make([]OutboxItem, items)
	}
	for i := 0; i < len(o.Items) && r.Err == nil; i++ {
		o.Items[i] = r.outboxItem()
	}
	r.Check(o.check())
	return parsed(&r, o)
}

func (r *reader) outboxItem() (it OutboxItem) {
	kind := r.Uint(1)
	switch kind {
	case 2:
		if it.Reason, it.Skip = SkipReason(r.Uint(1)), r.Uint(8); it.Skip == 0 {
			r.Check("", fmt.Errorf("%w: nothing is skipped", errSequence))
		}
		return it
	case 3:
		if it.Headers = r.headers(); !it.Headers.IsZero() {
			kind = r.Uint(1)
		}
	}
	if kind == 4 {
		it.Attempt, it.MaxOutput = uint32(r.Uint(4)), uint32(r.Uint(4))
		if it.Attempt > 0 {
			kind = r.Uint(1)
		}
	}
	if kind == 5 {
		it.Number = r.Uint(8)
		if it.Number > 0 {
			kind = r.Uint(1)
		}
	}
	if kind != 1 {
		r.Check("", fmt.Errorf("%w %d", errItem, kind))
	}
	it.TTL, it.Put = time.Duration(r.Uint(4))*time.Millisecond, time.UnixMilli(int64(r.Uint(8)))
	topic, key, body := r.Uint(1), r.Uint(1), r.Uint(4)
	it.Topic, it.Key, it.Body = string(r.Bytes(topic)), string(r.Bytes(key)), r.Bytes(body)
	return it
}

// Append appends the encoding to dst and returns the extended slice. On error, dst is returned unchanged.
// Errors: *FormatError.
func (r *OutboxReply) Append(dst []byte) ([]byte, error) {
	if field, err := r.check(); err != nil {
		return dst, &scan.FormatError{What: "outbox reply", Field: field, Err: err}
	}
	text := notedText(r.Note, r.Pause, r.Text)
	b := append(dst, versionWithOutput(len(r.Outputs) > 0), byte(r.Verdict))
	b = binary.BigEndian.AppendUint16(b, uint16(len(text)))
	b = append(b, r.Inbox[:]...)
	b = binary.BigEndian.AppendUint64(b, r.Last)
	b = binary.BigEndian.AppendUint32(b, r.Check)
	b = binary.BigEndian.AppendUint32(b, uint32(len(r.Skipped)))
	b = binary.BigEndian.AppendUint32(b, r.Most)
	for _, s := range r.Skipped {
		b = append64(b, s.From, s.To)
	}
	b = append(b, text...)
	for i := range r.Outputs {
		b = r.Outputs[i].append(b)
	}
	return b, nil
}

func (r *OutboxReply) check() (field string, err error) {
	switch {
	case r.Verdict > OutboxDiverged:
		return "verdict", fmt.Errorf("%w %d", errVerdict, uint8(r.Verdict))
	case len(r.Skipped) > MaxOutboxItems:
		return "skipped", &codec.LimitError{What: "list of skipped items", Unit: "ranges", Size: len(r.Skipped), Limit: MaxOutboxItems}
	}
	last := uint64(0)
	for _, s := range r.Skipped {
		if s.From <= last || s.To < s.From || s.To > r.Last {
			return "skipped", fmt.Errorf("%w: %d to %d after %d, of %d", errSequence, s.From, s.To, last, r.Last)
		}
		last = s.To
	}
	last = 0
	for _, out := range r.Outputs {
		if out.Seq <= last || out.Seq > r.Last {
			return "outputs", fmt.Errorf("%w: %d after %d, of %d", errSequence, out.Seq, last, r.Last)
		}
		last = out.Seq
	}
	return "", nil
}

// ParseOutboxReply decodes and validates untrusted input. The result does not alias b. Errors: *VersionError,
// *FormatError.
func ParseOutboxReply(b []byte) (o OutboxReply, _ error) {
	r, hasOutput := newOutputReader("outbox reply", b)
	o.Verdict = OutboxVerdict(r.Uint(1))
	text := r.Uint(2)
	o.Inbox, o.Last, o.Check = r.ID(), r.Uint(8), uint32(r.Uint(4))
	ranges := min(r.Uint(4), MaxOutboxItems+1)
	if o.Most = uint32(r.Uint(4)); r.Has(ranges, "ranges", outboxRangeSize) {
		o.Skipped = make([]OutboxRange, ranges)
	}
	for i := range o.Skipped {
		o.Skipped[i] = OutboxRange{r.Uint(8), r.Uint(8)}
	}
	o.Note, o.Pause, o.Text = cutNote(r.text(text))
	for more := hasOutput; more && r.Err == nil; more = len(r.Input) > 0 {
		o.Outputs = append(o.Outputs, r.outboxOutput())
	}
	r.Check(o.check())
	return parsed(&r, o)
}

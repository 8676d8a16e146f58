package wirefmt

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// Envelope is a message with its addressing.
type Envelope struct {
	Kind       codec.Kind
	ID         codec.ID
	ToInstance uint64        // the intended instance of the receiver; 0: any
	Timeout    time.Duration // the time remaining for the receiver, rounded up to milliseconds on the wire; 0: none
	From       string        // sender's node name; this package does not authenticate it
	To         string        // receiver's node name; may be empty for KindGossip and KindBroadcast
	Topic      string        // 0..255 bytes, see ValidTopic
	Body       []byte        // nil when empty, after ParseEnvelope
	Extras     Extras        // for KindSend and KindRequest; usually empty
	Headers    codec.Headers
}

// Size returns the encoded size in bytes.
func (e *Envelope) Size() int {
	return headersPrefixSize(e.Headers) + envelopeHeader + e.Extras.size() + len(e.From) + len(e.To) + len(e.Topic) + len(e.Body)
}

// Append appends the encoding to dst and returns the extended slice. It does not allocate if dst has capacity
// for Size more bytes. On error, dst is returned unchanged.
//
// Timeout is rounded up to a whole millisecond, so that a short timeout is never encoded as no timeout. A
// timeout that has already expired is encoded as one millisecond, and one over 49 days as the field's maximum
// (4,294,967,295 ms).
//
// Errors: *LimitError for a body over MaxBody; *NameError for From, To, Topic or Extras.Key, wrapping a
// *LimitError if the value is too long; ErrKind; and ErrFlags for Extras that are not allowed with the kind.
func (e *Envelope) Append(dst []byte) ([]byte, error) {
	if err := e.check(); err != nil {
		return dst, err
	}
	return append(e.appendHead(dst, len(e.Body)), e.Body...), nil
}

// AppendHead is like Append but omits the trailing body, which avoids copying it. The head followed by the
// body forms the message.
func (e *Envelope) AppendHead(dst []byte) ([]byte, error) {
	if err := e.check(); err != nil {
		return dst, err
	}
	return e.appendHead(dst, 0), nil
}

// HeadWriter speeds up Envelope.AppendHead for a series of envelopes: it does not validate
// unchanged names and topics again. The zero value is ready for use by one goroutine at a time.
type HeadWriter struct {
	kind            codec.Kind // 0 until an envelope has been validated
	from, to, topic string
}

// Append is equivalent to e.AppendHead(dst).
func (w *HeadWriter) Append(dst []byte, e *Envelope) ([]byte, error) {
	if w.kind == 0 || e.Kind != w.kind || e.From != w.from || e.To != w.to || e.Topic != w.topic {
		if err := e.check(); err != nil {
			return dst, err
		}
		w.kind, w.from, w.to, w.topic = e.Kind, e.From, e.To, e.Topic
	} else if err := e.checkContent(); err != nil {
		return dst, err
	}
	return e.appendHead(dst, 0), nil
}

// appendHead appends the header of e, which must be valid, and reserves capacity for n more bytes.
func (e *Envelope) appendHead(dst []byte, n int) []byte {
	if !e.Headers.IsZero() {
		dst = AppendHeaders(append(dst, envelopeMagic, headersVersion), e.Headers)
	}
	extras := e.Extras.size()
	b := slices.Grow(dst, envelopeHeader+extras+len(e.From)+len(e.To)+len(e.Topic)+n)
	h := b[len(b) : len(b)+envelopeHeader]
	h[0], h[1], h[2], h[3] = envelopeMagic, Version, byte(e.Kind), 0
	copy(h[4:], e.ID[:])
	binary.BigEndian.PutUint64(h[20:], e.ToInstance)
	binary.BigEndian.PutUint32(h[28:], wireTimeout(e.Timeout))
	h[32], h[33], h[34], h[35] = byte(len(e.From)), byte(len(e.To)), byte(len(e.Topic)), 0
	binary.BigEndian.PutUint32(h[36:], uint32(len(e.Body)))
	b = b[:len(b)+envelopeHeader]
	if extras > 0 {
		h[1], h[3], h[35] = extendedVersion, flagIf(e.Extras.Resent, flagResent)|flagIf(e.Extras.Accept, flagAccept), byte(len(e.Extras.Key))
		b = binary.BigEndian.AppendUint32(b, wireTimeout(e.Extras.Age))
		b = binary.BigEndian.AppendUint32(b, wireTimeout(e.Extras.TTL))
	}
	job := &e.Extras.Job
	if job.Group != "" {
		h[1] = jobVersion
		b = job.appendHeader(b)
	}
	b = append(b, e.From...)
	b = append(b, e.To...)
	b = append(b, e.Topic...)
	b = append(b, e.Extras.Key...)
	if job.Group != "" {
		b = append(append(b, job.Group...), job.Topic...)
	}
	return b
}

// ParseEnvelope decodes b. Body aliases b and has no spare capacity. maxBody is the maximum accepted body size
// in bytes, and is capped at MaxBody.
//
// Errors: ErrNotEnvelope if b is in another format, *VersionError, *LimitError for a body over the limit, and
// otherwise a *FormatError that wraps ErrTruncated, ErrTrailing, ErrKind, ErrFlags or a *NameError.
func ParseEnvelope(b []byte, maxBody int) (Envelope, error) {
	if hasHeaders(b) {
		return parseWithHeaders(b, maxBody)
	}
	extended := len(b) >= 2 && b[0] == envelopeMagic && (b[1] == extendedVersion || b[1] == jobVersion)
	if !extended {
		if err := checkPreamble(b, envelopeMagic, "envelope", ErrNotEnvelope); err != nil {
			return Envelope{}, err
		}
	}
	if len(b) < envelopeHeader {
		return Envelope{}, checkLength("envelope", len(b), envelopeHeader)
	}
	e := Envelope{
		Kind:       codec.Kind(b[2]),
		ID:         codec.ID(b[4:20]),
		ToInstance: binary.BigEndian.Uint64(b[20:]),
		Timeout:    time.Duration(binary.BigEndian.Uint32(b[28:])) * time.Millisecond,
	}
	r, x := reader{Input: b[envelopeHeader:], What: "envelope"}, &e.Extras
	from, to, topic, key, body := uint64(b[32]), uint64(b[33]), uint64(b[34]), uint64(b[35]), binary.BigEndian.Uint32(b[36:])
	flags := r.Flags("flags", uint64(b[3]), uint64(flagIf(extended, flagResent|flagAccept)))
	if extended {
		x.Resent, x.Accept = flags&flagResent != 0, flags&flagAccept != 0
		x.Age, x.TTL = time.Duration(r.Uint(4))*time.Millisecond, time.Duration(r.Uint(4))*time.Millisecond
	} else {
		r.Flags("reserved byte", key, 0)
	}
	var group, jobTopic uint64
	if b[1] == jobVersion {
		group, jobTopic = x.Job.parseHeader(&r)
	}
	size := from + to + topic + key + group + jobTopic
	if err := cmp.Or(r.Err, checkBody(body, maxBody), checkLength("envelope", len(b), uint64(len(b)-len(r.Input))+size+uint64(body))); err != nil {
		return Envelope{}, err
	}
	texts := string(r.Bytes(size)) // one allocation for all strings
	next := func(n uint64) (text string) { text, texts = texts[:n], texts[n:]; return text }
	e.From, e.To, e.Topic, x.Key, x.Job.Group, x.Job.Topic = next(from), next(to), next(topic), next(key), next(group), next(jobTopic)
	if e.Body = r.Rest(); extended && x.none() {
		return Envelope{}, &scan.FormatError{What: "envelope", Field: "extras", Err: fmt.Errorf("%w: none in version 2", scan.ErrFlags)}
	}
	if err := e.check(); err != nil {
		if _, ok := err.(*scan.FormatError); !ok {
			err = &scan.FormatError{What: "envelope", Err: err}
		}
		return Envelope{}, err
	}
	return e, nil
}

// EnvelopeID returns the ID of an envelope that ParseEnvelope rejected, so that the receiver can reply with
// the rejection. ok is false if b is not an envelope of this version, or is too short to contain the ID.
func EnvelopeID(b []byte) (id codec.ID, ok bool) {
	if hasHeaders(b) {
		_, b, _ = CutHeaders(b[2:])
	}
	if len(b) < 20 || b[0] != envelopeMagic || b[1] < Version || b[1] > jobVersion {
		return codec.ID{}, false
	}
	return codec.ID(b[4:20]), true
}

// check validates e. Encoding and decoding both use it, so that they apply the same rules.
func (e *Envelope) check() error {
	if e.Kind < codec.KindPush || e.Kind > codec.KindBroadcast {
		return &scan.FormatError{What: "envelope", Field: "kind",
			Err: fmt.Errorf("%w %d, known are 1 to %d", scan.ErrKind, uint8(e.Kind), uint8(codec.KindBroadcast))}
	}
	to := e.To
	if to == "" && (e.Kind == codec.KindGossip || e.Kind == codec.KindBroadcast) {
		to = e.From // a broadcast needs no receiver
	}
	return cmp.Or(codec.ValidName(e.From), codec.ValidName(to), codec.ValidTopic(e.Topic), e.checkContent())
}

func (e *Envelope) checkContent() error {
	if len(e.Body) > MaxBody {
		return &codec.LimitError{What: "body", Size: len(e.Body), Limit: MaxBody}
	}
	return e.Extras.check(e.Kind)
}

func checkPreamble(b []byte, magic byte, what string, foreign error) error {
	if len(b) < 2 || b[0] != magic || b[1] >= versionEnd {
		return foreign
	}
	if b[1] != Version {
		return &VersionError{What: what, Version: uint64(b[1])}
	}
	return nil
}

func checkBody(size uint32, limit int) error {
	limit = min(max(limit, 0), MaxBody)
	if uint64(size) > uint64(limit) {
		return &codec.LimitError{What: "body", Size: int(min(uint64(size), math.MaxInt)), Limit: limit}
	}
	return nil
}

func wireTimeout(d time.Duration) uint32 {
	if d == 0 {
		return 0
	}
	return uint32(min((max(d, 1)-1)/time.Millisecond+1, math.MaxUint32))
}

// NewID returns the ID of the message with sequence number seq from the given instance.
func NewID(instance, seq uint64) codec.ID {
	var id codec.ID
	binary.BigEndian.PutUint64(id[:8], instance)
	binary.BigEndian.PutUint64(id[8:], seq)
	return id
}

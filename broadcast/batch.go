package broadcast

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// A batch carries messages of a node's log to one other node:
//
//	magic      1 byte, 0xB1; no envelope starts with it, signed or not
//	carrier    8 bytes, the instance of the sending node, or its complement in a handover
//	token      8 bytes, repeated in the acknowledgment of a datagram; in a call, 1 for a handover and otherwise 0
//	base       4 bytes, a checksum of the previous seal that the first message refers to; 0 if it does not
//	first      varint, the position of the first message in the log
//	unsettled  varint, how many messages before first some live member has not acknowledged
//	messages   one or more of:
//	  age       varint, milliseconds since the message was broadcast
//	  shared    varint, the length of the prefix that its seal shares with the previous seal
//	  seal      varint length, and the rest of the seal; empty in an unsecured cluster
//	  envelope  varint length, and a wirefmt.Envelope
//
// A seal consists of a certificate and a signature, so sharing its prefix saves about 200 bytes per message. The first
// message shares a prefix with the last seal of the previous batch.
//
// A batch sent as a datagram is acknowledged with the byte 0xB2 and its token. A batch sent as a call has an empty
// reply, or one byte if it is a handover that no second member has. Fixed-size integers are big endian, and varints are
// those of encoding/binary.
const (
	batchMagic = 0xB1
	ackMagic   = 0xB2
	fetchMagic = 0xB3 // see repair_fetch.go

	handoverToken = 1
	ageUnit       = time.Millisecond

	fixedBatchHeader = 1 + 8 + 8 + 4
	ackSize          = 1 + 8

	// A feed adapts the size of its batches within these limits, in bytes.
	minBatch = 2 << 10
	maxBatch = 256 << 10

	// maxBatchedMessage is the size limit for one message in a batch. It leaves space in minBatch for the other
	// fields.
	maxBatchedMessage = minBatch - 64
)

func encodeAck(token uint64) []byte { return binary.BigEndian.AppendUint64([]byte{ackMagic}, token) }

func parseAck(b []byte) (token uint64, ok bool) {
	if len(b) != ackSize || b[0] != ackMagic {
		return 0, false
	}
	return binary.BigEndian.Uint64(b[1:]), true
}

type batchHeader struct {
	carrier uint64
	token   uint64
	first   uint64
	settled uint64 // all live members have the messages before this position
}

// encodeBatch encodes as many entries as fit into limit bytes, and returns their number. base is the last seal that the
// receiver has acknowledged, or nil.
func encodeBatch(h batchHeader, base []byte, entries []*logEntry, limit int, now time.Time) (batch []byte, count int) {
	b := append(make([]byte, 0, min(limit, minBatch/4*len(entries))), batchMagic)
	b = binary.BigEndian.AppendUint64(b, h.carrier)
	b = binary.BigEndian.AppendUint64(b, h.token)
	b = binary.BigEndian.AppendUint32(b, checksumOf(base))
	b = binary.AppendUvarint(b, h.first)
	b = binary.AppendUvarint(b, h.first-min(h.settled, h.first))
	for _, e := range entries {
		shared := sharedPrefix(base, e.seal)
		age := min(max(0, now.Sub(e.born)), retention)
		longer := binary.AppendUvarint(b, uint64(age/ageUnit))
		longer = binary.AppendUvarint(longer, uint64(shared))
		longer = appendSized(appendSized(longer, e.seal[shared:]), e.envelope)
		if len(longer) > limit {
			break
		}
		b, base = longer, e.seal
		count++
	}
	return b, count
}

func sharedPrefix(a, b []byte) (length int) {
	const step = 32
	limit := min(len(a), len(b))
	for length+step <= limit && [step]byte(a[length:]) == [step]byte(b[length:]) {
		length += step
	}
	for length < limit && a[length] == b[length] {
		length++
	}
	return length
}

func appendSized(b, field []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(field))), field...)
}

// checksumOf returns 0 only for an empty seal, because a base of 0 means that a batch refers to no earlier seal.
func checksumOf(seal []byte) uint32 {
	if len(seal) == 0 {
		return 0
	}
	sum := sha256.Sum256(seal)
	return max(1, binary.BigEndian.Uint32(sum[4:]))
}

var (
	errBadBatch    = errors.New("the batch is truncated or has an invalid field")
	errUnknownBase = errors.New("the batch refers to a certificate that this node no longer remembers")
)

// batchReader decodes a batch one message at a time, because the decoded messages take more memory than the batch.
type batchReader struct {
	batchHeader
	base uint32
	seal []byte // the seal of the previous message
	rest []byte
	err  error
}

func openBatch(b []byte) (*batchReader, error) {
	if len(b) > maxBatch {
		return nil, &codec.LimitError{What: "batch", Size: len(b), Limit: maxBatch}
	}
	if len(b) < fixedBatchHeader || b[0] != batchMagic {
		return nil, errBadBatch
	}
	r := &batchReader{base: binary.BigEndian.Uint32(b[17:]), rest: b[fixedBatchHeader:]}
	r.carrier, r.token = binary.BigEndian.Uint64(b[1:]), binary.BigEndian.Uint64(b[9:])
	r.first = r.number(1 << 62)
	r.settled = r.first - r.number(r.first)
	if r.err != nil || r.carrier == 0 || !r.more() {
		return nil, errBadBatch
	}
	return r, nil
}

// useBase supplies the last seal of the carrier's previous batch, which may be nil.
func (r *batchReader) useBase(seal []byte) error {
	if r.base == 0 {
		return nil
	}
	if r.base != checksumOf(seal) {
		return errUnknownBase
	}
	r.seal = slices.Clone(seal)
	return nil
}

func (r *batchReader) more() bool { return len(r.rest) > 0 }

// next returns the next message, as a signed envelope, and its age. The result does not alias the batch.
func (r *batchReader) next() (payload []byte, age time.Duration, err error) {
	age = time.Duration(r.number(uint64(retention/ageUnit))) * ageUnit
	shared := r.number(uint64(len(r.seal)))
	sealRest, envelope := r.sized(), r.sized()
	if r.err != nil {
		return nil, 0, r.err
	}
	if size := int(shared) + len(sealRest) + len(envelope); size > maxBatchedMessage {
		return nil, 0, fmt.Errorf("batch: %w", &codec.LimitError{What: "message", Size: size, Limit: maxBatchedMessage})
	}
	r.seal = append(r.seal[:shared], sealRest...)
	if len(r.seal) == 0 {
		return slices.Clone(envelope), age, nil
	}
	payload = make([]byte, 0, wirefmt.SealedOverhead+len(r.seal)+len(envelope))
	return wirefmt.AppendSealed(payload, r.seal, envelope), age, nil
}

func (r *batchReader) number(limit uint64) uint64 {
	value, size := binary.Uvarint(r.rest)
	if size <= 0 || value > limit {
		r.rest, r.err = nil, errBadBatch
		return 0
	}
	r.rest = r.rest[size:]
	return value
}

func (r *batchReader) sized() (field []byte) {
	size := r.number(maxBatch)
	if size > uint64(len(r.rest)) {
		r.rest, r.err = nil, errBadBatch
		return nil
	}
	field, r.rest = r.rest[:size], r.rest[size:]
	return field
}

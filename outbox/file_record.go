package outbox

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A record is a message on disk. It is stored under its sequence number in the queue of its receiver.
//
// A record is written in the oldest format that can represent it. The layouts, with field sizes in bytes, are:
//
//	format 1   header:5 stream:16 put:8 ttl:8 expires:8 topic-length:1 key-length:1 topic key body
//	format 2   has recordExtended, and flags:1 headers before the body
//	format 3   has jobFormat in its header too, and jobID:8 begin:8 attempts:4 behind the flags
//
// In a shared outbox, flagOrigin adds origin-length:2 origin after those fields.
type record struct {
	// stream is the receiver's stream at the time of Put, from which a damaged state can be rebuilt. In a message for a
	// group, it is the message's unique ID instead.
	stream  wirefmt.OutboxStream
	put     time.Time     // system time, for display only
	ttl     time.Duration // 0 means no limit
	expires instant       // 0 means never
	topic   string
	key     string
	body    []byte
	once    bool
	headers codec.Headers

	jobID    uint64 // the number in the job's ID; if 0, the ID uses the sequence number and the fields below are unset
	begin    int64  // scheduled start in Unix milliseconds, or 0
	attempts uint32 // failures before the job becomes a dead letter; 0 selects the configured limit
	result   bool   // the sender requested the result
	origin   string // see wiring.PutOptions.Origin; empty in a local outbox
}

const jobFormat = 3

// recordExtended is a bit in a record's key length, which indicates that flags and headers follow the key.
const recordExtended = 0x80

// These are the record flags. A reader rejects unknown flags.
const (
	flagOnce   = 1
	flagResult = 2 // format 3 only
	flagOrigin = 4 // format 3 only
)

// jobFields is what format 3 adds, in bytes.
const jobFields = 8 + 8 + 4

func (r *record) extended() bool { return r.once || !r.headers.IsZero() || r.jobID != 0 }

func (r *record) flags() byte {
	return store.BitIf(r.once, flagOnce) | store.BitIf(r.result, flagResult) | store.BitIf(r.origin != "", flagOrigin)
}

func (r *record) queuedAt() time.Time { return time.UnixMilli(max(r.put.UnixMilli(), r.begin)) }

func (r *record) attemptLimit(configured int64) int64 { return cmp.Or(int64(r.attempts), configured) }

const recordHeader = store.HeaderSize + 16 + 8 + 8 + 8 + 2

func recordFormat(value []byte) int {
	switch {
	case len(value) < recordHeader || value[recordHeader-1]&recordExtended == 0:
		return 1
	case value[0] != jobFormat:
		return 2
	}
	return jobFormat
}

// checksumScope returns the version for a record's header, and the key that the record's checksum covers in addition to
// the content. The key differs for each format, so that a record cannot be misread as one of another format.
func (id ID) checksumScope(value []byte) (version byte, key string) {
	switch recordFormat(value) {
	case 1:
		return store.FormatVersion, "record " + id.String()
	case 2:
		return store.FormatVersion, "extended record " + id.String()
	}
	return jobFormat, "job record " + id.String()
}

func addRecordChecksum(id ID, value []byte) []byte {
	version, key := id.checksumScope(value)
	store.AddChecksum(key, value)[0] = version
	return value
}

func (r *record) encode(id ID) []byte {
	b := make([]byte, store.HeaderSize, recordHeader+len(r.topic)+len(r.key)+1+jobFields+2+len(r.origin)+wirefmt.HeadersSize(r.headers)+len(r.body))
	b = append(b, r.stream[:]...)
	b = store.Append64(b, uint64(r.put.UnixMilli()), uint64(r.ttl.Milliseconds()), uint64(r.expires))
	b = append(b, byte(len(r.topic)), byte(len(r.key))|store.BitIf(r.extended(), recordExtended))
	b = append(b, r.topic...)
	b = append(b, r.key...)
	if r.extended() {
		b = append(b, r.flags())
		if r.jobID != 0 {
			b[0] = jobFormat
			b = binary.BigEndian.AppendUint32(store.Append64(b, r.jobID, uint64(r.begin)), r.attempts)
		}
		if r.origin != "" {
			b = delivery.AppendText(b, r.origin)
		}
		b = wirefmt.AppendHeaders(b, r.headers)
	}
	return addRecordChecksum(id, append(b, r.body...))
}

// decodeRecord decodes a record, whose body aliases value. Any error is a *DamagedError.
func decodeRecord(id ID, value []byte) (record, error) {
	what := "record " + strconv.FormatUint(id.Seq, 10) + " for " + id.Node
	version, covered := id.checksumScope(value)
	b, err := verifyVersion(version, what, covered, value, recordHeader-store.HeaderSize)
	if err != nil {
		return record{}, err
	}
	r := record{
		stream:  wirefmt.OutboxStream(b),
		put:     time.UnixMilli(int64(binary.BigEndian.Uint64(b[16:]))),
		ttl:     time.Duration(binary.BigEndian.Uint64(b[24:])) * time.Millisecond,
		expires: instant(binary.BigEndian.Uint64(b[32:])),
	}
	topic, key, extended := int(b[40]), int(b[41]&^recordExtended), b[41]&recordExtended != 0
	b = b[42:]
	if len(b) < topic+key || extended && len(b) == topic+key {
		return record{}, &DamagedError{what, "it is too short"}
	}
	text := string(b[:topic+key])
	r.topic, r.key, r.body = text[:topic], text[topic:], b[topic+key:]
	if extended {
		if err := r.cutExtension(recordFormat(value)); err != nil {
			return record{}, &DamagedError{what, err.Error()}
		}
	}
	return r, nil
}

func (r *record) cutExtension(format int) (err error) {
	flags, known, b := r.body[0], byte(flagOnce), r.body[1:]
	if format == jobFormat {
		if len(b) < jobFields || binary.BigEndian.Uint64(b) == 0 {
			return errors.New("it has no handle")
		}
		r.jobID = binary.BigEndian.Uint64(b)
		r.begin = int64(binary.BigEndian.Uint64(b[8:]))
		r.attempts = binary.BigEndian.Uint32(b[16:])
		known, b = known|flagResult|flagOrigin, b[jobFields:]
	}
	if unknown := flags &^ known; unknown != 0 {
		return fmt.Errorf("it has flags %#x from a newer release; upgrade this node, and retry the message", unknown)
	}
	r.once, r.result = flags&flagOnce != 0, flags&flagResult != 0
	if flags&flagOrigin != 0 {
		r.origin, b, _ = delivery.CutText(b)
		if r.origin == "" {
			return errors.New("it has no origin")
		}
	}
	r.headers, r.body, err = wirefmt.CutHeaders(b)
	return err
}

// jobIDOf returns the user-visible ID of the record stored at seqID. It does not verify the checksum, so it is fast and
// also works for a record with a damaged body.
func jobIDOf(seqID ID, value []byte) ID {
	if recordFormat(value) != jobFormat {
		return seqID
	}
	at := recordHeader + int(value[recordHeader-2]) + int(value[recordHeader-1]&^recordExtended) + 1
	if len(value) < at+jobFields {
		return seqID
	}
	return ID{seqID.Node, cmp.Or(binary.BigEndian.Uint64(value[at:]), seqID.Seq)}
}

// stored is an encoded record and its key. Its slices are valid only during the transaction that read them.
type stored struct {
	ID         // receiver and sequence number; Seq is 0 if the key is damaged
	key, value []byte
}

func (s stored) decode() (record, error) { return decodeRecord(s.ID, s.value) }

func (s stored) jobID() ID { return jobIDOf(s.ID, s.value) }

func queueOf(tx kv.Tx, node string) kv.Bucket {
	return tx.Bucket(bucketQueues).Bucket([]byte(node))
}

// queued returns the record of a queued message. Its value is nil if there is none.
func queued(tx kv.Tx, id ID) stored {
	if _, covered := tombstoneOf(tx, id); covered {
		return stored{id, store.SeqKey(id.Seq), nil}
	}
	return recordInFile(tx, id)
}

// recordInFile is like queued, but ignores tombstones.
func recordInFile(tx kv.Tx, id ID) stored {
	return stored{id, store.SeqKey(id.Seq), queueOf(tx, id.Node).Get(store.SeqKey(id.Seq))}
}

func records(tx kv.Tx, node string, first []byte) iter.Seq[stored] {
	if !tx.Bucket(bucketTombstones).Exists() {
		return recordsInFile(tx, node, first)
	}
	return func(yield func(stored) bool) {
		for s := range recordsInFile(tx, node, first) {
			if _, covered := tombstoneOf(tx, s.ID); !covered && !yield(s) {
				return
			}
		}
	}
}

// recordsInFile is like records, but ignores tombstones.
func recordsInFile(tx kv.Tx, node string, first []byte) iter.Seq[stored] {
	return func(yield func(stored) bool) {
		for k, v := range queueOf(tx, node).Pairs(first) {
			s := stored{ID{Node: node}, k, v}
			if len(k) == 8 {
				s.Seq = binary.BigEndian.Uint64(k)
			}
			if !yield(s) {
				return
			}
		}
	}
}

func (r *record) item(now instant) wirefmt.OutboxItem {
	it := wirefmt.OutboxItem{Put: r.put, Topic: r.topic, Key: r.key, Body: r.body, Headers: r.headers}
	if r.expires > 0 {
		it.TTL = max(r.expires.sub(now), time.Millisecond)
	}
	return it
}

// itemWithAttempt is like item, but adds the attempt number and the size limit of the result.
func (r *record) itemWithAttempt(now instant, earlierStarts uint32, maxResult int) wirefmt.OutboxItem {
	it := r.item(now)
	it.Attempt = earlierStarts + 1
	if r.result {
		it.MaxOutput = uint32(maxResult)
	}
	return it
}

// verifyChecksum is like store.VerifyChecksum, but returns this package's *DamagedError.
func verifyChecksum(what, key string, value []byte, minSize int) ([]byte, error) {
	return verifyVersion(store.FormatVersion, what, key, value, minSize)
}

func verifyVersion(version byte, what, key string, value []byte, minSize int) ([]byte, error) {
	content, err := store.VerifyVersion(version, what, key, value, minSize)
	if damage, ok := errors.AsType[*store.DamagedError](err); ok {
		return nil, (*DamagedError)(damage)
	}
	return content, err
}

package outbox

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"iter"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Every value that this package writes begins with a format version and a CRC-32C of its
// key and of what follows, so a value that is whole and in the wrong place is damaged too.
const (
	formatVersion = 1
	sealSize      = 5
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key string, content []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(key), castagnoli), castagnoli, content)
}

// seal fills in the first sealSize bytes of value.
func seal(key string, value []byte) []byte {
	value[0] = formatVersion
	binary.BigEndian.PutUint32(value[1:], checksum(key, value[sealSize:]))
	return value
}

// unseal returns what follows the first sealSize bytes, if it is what was sealed, and has
// at least so many bytes.
func unseal(what, key string, value []byte, least int) ([]byte, error) {
	switch {
	case len(value) < sealSize+least:
		return nil, &DamagedError{what, fmt.Sprintf("it has %d bytes", len(value))}
	case value[0] != formatVersion:
		return nil, &DamagedError{what, fmt.Sprintf("its format version is %d", value[0])}
	case binary.BigEndian.Uint32(value[1:]) != checksum(key, value[sealSize:]):
		return nil, &DamagedError{what, "its checksum is wrong"}
	}
	return value[sealSize:], nil
}

// record is a message on disk, under its number in the queue of its receiver.
type record struct {
	stream  codec.OutboxStream // when it was put, to rebuild a damaged state; for a group, the message's own id
	put     time.Time          // by the machine's clock, for people
	ttl     time.Duration      // 0: no end
	expires instant            // 0: never
	topic   string
	key     string
	body    []byte
	once    bool
	headers codec.Headers
}

// recordExtended is a bit in a record's key length: once and the headers follow the key.
const recordExtended = 0x80

func (r *record) extended() bool { return r.once || !r.headers.IsZero() }

func append64(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func bitIf(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

const recordHeader = sealSize + 16 + 8 + 8 + 8 + 2

// recordOverhead is about what bbolt takes for a record beside its value, in bytes.
const recordOverhead = 32

// cost is what a value of so many bytes counts for in the quota.
func cost(size int) int64 { return int64(size) + recordOverhead }

// sealKey is what the checksum of the record of a message covers beside its content. It differs
// for an extended record, so that an older release sets that aside rather than misreading it.
func (id ID) sealKey(value []byte) string {
	if len(value) >= recordHeader && value[recordHeader-1]&recordExtended != 0 {
		return "extended record " + id.String()
	}
	return "record " + id.String()
}

func (r *record) encode(id ID) []byte {
	b := make([]byte, sealSize, recordHeader+len(r.topic)+len(r.key)+1+r.headers.Size()+len(r.body))
	b = append(b, r.stream[:]...)
	b = append64(b, uint64(r.put.UnixMilli()), uint64(r.ttl.Milliseconds()), uint64(r.expires))
	b = append(b, byte(len(r.topic)), byte(len(r.key))|bitIf(r.extended(), recordExtended))
	b = append(b, r.topic...)
	b = append(b, r.key...)
	if r.extended() {
		b = r.headers.Append(append(b, bitIf(r.once, 1)))
	}
	return seal(id.sealKey(b), append(b, r.body...))
}

// decodeRecord returns a record whose body aliases value. Errors: *DamagedError.
func decodeRecord(id ID, value []byte) (record, error) {
	what := fmt.Sprintf("record %d for %s", id.Seq, id.Node)
	b, err := unseal(what, id.sealKey(value), value, recordHeader-sealSize)
	if err != nil {
		return record{}, err
	}
	r := record{
		stream:  codec.OutboxStream(b),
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
		r.once = r.body[0] != 0
		r.headers, r.body, err = codec.CutHeaders(r.body[1:])
		if err != nil {
			return record{}, &DamagedError{what, err.Error()}
		}
	}
	return r, nil
}

// stored is a record as its queue has it.
type stored struct {
	ID         // Seq is 0 if the key is damaged
	key, value []byte
}

func (s stored) decode() (record, error) { return decodeRecord(s.ID, s.value) }

// queueOf returns the queue of node, or nil.
func queueOf(tx *bbolt.Tx, node string) *bbolt.Bucket {
	return tx.Bucket(bucketQueues).Bucket([]byte(node))
}

// queued returns the record of a waiting message. Its value is nil if there is none.
func queued(tx *bbolt.Tx, id ID) stored {
	if _, left := leftoverOf(tx, id); left {
		return stored{id, seqKey(id.Seq), nil}
	}
	return recordInFile(tx, id)
}

// recordInFile is queued, but also finds a record that a leftover covers.
func recordInFile(tx *bbolt.Tx, id ID) stored {
	return stored{id, seqKey(id.Seq), store.Lookup(queueOf(tx, id.Node), seqKey(id.Seq))}
}

// records yields the waiting messages of node from the key first on.
func records(tx *bbolt.Tx, node string, first []byte) iter.Seq[stored] {
	if tx.Bucket(bucketLeftovers) == nil {
		return recordsInFile(tx, node, first)
	}
	return func(yield func(stored) bool) {
		for s := range recordsInFile(tx, node, first) {
			if _, left := leftoverOf(tx, s.ID); !left && !yield(s) {
				return
			}
		}
	}
}

// recordsInFile is records, with those that leftovers cover.
func recordsInFile(tx *bbolt.Tx, node string, first []byte) iter.Seq[stored] {
	return func(yield func(stored) bool) {
		for k, v := range store.Pairs(queueOf(tx, node), first) {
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

// item is what travels of the record, now.
func (r *record) item(now instant) codec.OutboxItem {
	it := codec.OutboxItem{Put: r.put, Topic: r.topic, Key: r.key, Body: r.body, Headers: r.headers}
	if r.expires > 0 {
		it.TTL = max(r.expires.sub(now), time.Millisecond)
	}
	return it
}

// state is what an Outbox knows of a receiver, on disk.
type state struct {
	stream   codec.OutboxStream
	inbox    [16]byte // of the receiver; zero: not met yet
	next     uint64   // number of the next message; the first one has 1
	acked    uint64   // it is known what became of all messages up to this one
	offered  uint64   // the receiver has certainly never seen one above it
	count    uint64   // messages in the queue
	bytes    uint64   // what they count for in the quota
	failed   uint64   // number of the message that its handler failed on; 0: none
	attempts uint32   // how often
	text     string   // what it said the last time, at most maxFailText bytes
}

const (
	stateSize   = 16 + 16 + 7*8 + 4
	maxFailText = 512
)

func (s *state) encode(node string) []byte {
	b := make([]byte, sealSize, sealSize+stateSize+len(s.text))
	b = append(b, s.stream[:]...)
	b = append(b, s.inbox[:]...)
	b = append64(b, s.next, s.acked, s.offered, s.count, s.bytes, s.failed, 0)
	b = binary.BigEndian.AppendUint32(b, s.attempts)
	return seal("receiver "+node, append(b, s.text...))
}

// decodeState: errors are *DamagedErrors.
func decodeState(node string, value []byte) (state, error) {
	b, err := unseal("state of receiver "+node, "receiver "+node, value, stateSize)
	if err != nil {
		return state{}, err
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(b[32+8*i:]) }
	return state{
		stream: codec.OutboxStream(b), inbox: [16]byte(b[16:]),
		next: number(0), acked: number(1), offered: number(2), count: number(3), bytes: number(4), failed: number(5),
		attempts: binary.BigEndian.Uint32(b[32+7*8:]),
		text:     string(b[stateSize:]),
	}, nil
}

// aside is a message that was set aside, on disk.
type aside struct {
	order  uint64 // grows with each
	when   time.Time
	reason Reason
	text   string
	value  []byte // of the record, as it was
}

const asideHeader = sealSize + 8 + 8 + 1 + 2

func (a *aside) encode(id ID) []byte {
	b := make([]byte, sealSize, asideHeader+len(a.text)+len(a.value))
	b = append64(b, a.order, uint64(a.when.UnixMilli()))
	b = append(b, byte(a.reason))
	b = binary.BigEndian.AppendUint16(b, uint16(len(a.text)))
	b = append(b, a.text...)
	return seal("aside "+id.String(), append(b, a.value...))
}

// decodeAside returns something to show even of what is damaged.
func decodeAside(id ID, value []byte) (aside, error) {
	b, err := unseal(fmt.Sprintf("dead letter %v", id), "aside "+id.String(), value, asideHeader-sealSize)
	if err != nil {
		return aside{reason: Damaged, text: err.Error(), value: value}, err
	}
	n := int(binary.BigEndian.Uint16(b[17:]))
	a := aside{
		order:  binary.BigEndian.Uint64(b),
		when:   time.UnixMilli(int64(binary.BigEndian.Uint64(b[8:]))),
		reason: Reason(b[16]),
	}
	b = b[19:]
	a.text, a.value = string(b[:min(n, len(b))]), b[min(n, len(b)):]
	return a, nil
}

// Keys.

func seqKey(seq uint64) []byte { return binary.BigEndian.AppendUint64(nil, seq) }

// idKey is the key of a message where those of all receivers are together.
func idKey(id ID) []byte {
	return binary.BigEndian.AppendUint64(append([]byte(id.Node), 0), id.Seq)
}

func parseIDKey(k []byte) (ID, bool) {
	if len(k) < 10 || k[len(k)-9] != 0 {
		return ID{}, false
	}
	return ID{Node: string(k[:len(k)-9]), Seq: binary.BigEndian.Uint64(k[len(k)-8:])}, true
}

// timeKey sorts by time, and names a message.
func timeKey(at instant, id ID) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(at)), idKey(id)...)
}

func parseTimeKey(k []byte) (at instant, id ID, ok bool) {
	if len(k) < 8 {
		return 0, ID{}, false
	}
	id, ok = parseIDKey(k[8:])
	return instant(binary.BigEndian.Uint64(k)), id, ok
}

package broadcast

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// In their periodic state exchange (push/pull), two nodes send each other the gossip that they have seen recently, so
// that a node that missed a message still gets it. The format is:
//
//	version   1 byte, 1
//	count     2 bytes, number of records, at most 256
//	record    age       4 bytes, milliseconds since it was broadcast, at most 120,000
//	          length    2 bytes
//	          envelope  length bytes, see codec.Envelope; signed in a secured
//	                    cluster, see codec.AppendSealed
//
// Integers are big endian, and nothing follows the last record. A node without recent gossip sends an empty state.
// Each message carries its age, so that it expires on all nodes at about the same time. Otherwise, a copy could
// circulate for longer than its ID is remembered.
const (
	stateVersion = 1
	stateHeader  = 3
	recordHeader = 6

	maxRecent      = 256              // messages
	maxRecentBytes = 64 << 10         // bytes of state
	maxRecentAge   = 2 * time.Minute  // measured from when the message was broadcast
	ageUnit        = time.Millisecond // unit of the encoded age
)

type recentMessage struct {
	born    time.Time // when it was broadcast, by the local clock
	payload []byte    // the envelope; never modified
}

// recent holds the messages that state exchanges offer, oldest first. It is not safe for concurrent use.
type recent struct {
	msgs   []recentMessage
	bytes  int    // total size of the encoded records
	digest uint64 // the sum of the messages' hashes, which is independent of their order
}

func (r *recent) add(born time.Time, payload []byte) {
	i := len(r.msgs)
	for i > 0 && r.msgs[i-1].born.After(born) {
		i--
	}
	r.msgs = slices.Insert(r.msgs, i, recentMessage{born, payload})
	r.bytes += recordHeader + len(payload)
	r.digest += hashOf(payload)
	n := 0
	for bytes := r.bytes; len(r.msgs)-n > maxRecent || bytes > maxRecentBytes-stateHeader; n++ {
		bytes -= recordHeader + len(r.msgs[n].payload)
	}
	r.drop(n)
}

func (r *recent) prune(now time.Time) {
	n := 0
	for n < len(r.msgs) && now.Sub(r.msgs[n].born) >= maxRecentAge {
		n++
	}
	r.drop(n)
}

func (r *recent) drop(n int) {
	for _, m := range r.msgs[:n] {
		r.bytes -= recordHeader + len(m.payload)
		r.digest -= hashOf(m.payload)
	}
	r.msgs = slices.Delete(r.msgs, 0, n)
}

// filledFrom returns the messages of r, plus as many of the newest messages of other as fit in a state. The result
// has no digest, so it is suitable only for encoding.
func (r *recent) filledFrom(other *recent, now time.Time) *recent {
	r.prune(now)
	other.prune(now)
	start, bytes := len(other.msgs), r.bytes
	for ; start > 0 && len(r.msgs)+len(other.msgs)-start < maxRecent; start-- {
		size := recordHeader + len(other.msgs[start-1].payload)
		if bytes+size > maxRecentBytes-stateHeader {
			break
		}
		bytes += size
	}
	return &recent{msgs: slices.Concat(r.msgs, other.msgs[start:]), bytes: bytes}
}

func hashOf(payload []byte) uint64 {
	sum := sha256.Sum256(payload)
	return binary.BigEndian.Uint64(sum[:])
}

func (r *recent) encode(now time.Time) []byte {
	r.prune(now)
	if len(r.msgs) == 0 {
		return nil
	}
	b := make([]byte, 0, stateHeader+r.bytes)
	b = append(b, stateVersion)
	b = binary.BigEndian.AppendUint16(b, uint16(len(r.msgs)))
	for _, m := range r.msgs {
		age := max(0, now.Sub(m.born)) / ageUnit
		b = binary.BigEndian.AppendUint32(b, uint32(age))
		b = binary.BigEndian.AppendUint16(b, uint16(len(m.payload)))
		b = append(b, m.payload...)
	}
	return b
}

type record struct {
	age     time.Duration
	payload []byte // validated but kept encoded, because decoding would multiply its size
}

// parseState decodes another node's state, and fails if any record is invalid. The records alias b.
func parseState(b []byte, sealed bool) ([]record, error) {
	if len(b) == 0 {
		return nil, nil
	}
	if len(b) > maxRecentBytes {
		return nil, fmt.Errorf("state: %w", &codec.LimitError{What: "push/pull state", Size: len(b), Limit: maxRecentBytes})
	}
	if b[0] != stateVersion {
		return nil, fmt.Errorf("state: version %d, want %d", b[0], stateVersion)
	}
	if len(b) < stateHeader {
		return nil, fmt.Errorf("state: too short at %d bytes", len(b))
	}
	n := int(binary.BigEndian.Uint16(b[1:]))
	if n == 0 || n > maxRecent {
		return nil, fmt.Errorf("state: %d messages, want 1 to %d", n, maxRecent)
	}
	b = b[stateHeader:]
	records := make([]record, 0, min(n, len(b)/recordHeader))
	for i := range n {
		if len(b) < recordHeader {
			return nil, fmt.Errorf("state: message %d of %d is truncated", i+1, n)
		}
		ms, size := binary.BigEndian.Uint32(b), int(binary.BigEndian.Uint16(b[4:]))
		b = b[recordHeader:]
		if len(b) < size {
			return nil, fmt.Errorf("state: message %d of %d is truncated", i+1, n)
		}
		age := time.Duration(ms) * ageUnit
		if age > maxRecentAge {
			return nil, fmt.Errorf("state: message %d of %d is %v old, the limit is %v", i+1, n, age, maxRecentAge)
		}
		payload := b[:size:size]
		if _, err := parseGossip(payload, sealed); err != nil {
			return nil, fmt.Errorf("state: message %d of %d: %w", i+1, n, err)
		}
		records = append(records, record{age, payload})
		b = b[size:]
	}
	if len(b) > 0 {
		return nil, fmt.Errorf("state: %d trailing bytes", len(b))
	}
	return records, nil
}

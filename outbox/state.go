package outbox

import (
	"encoding/binary"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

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
	text     string   // what it said the last time, at most delivery.MaxFailText bytes

	// From this number on, a message that has left no trace was delivered; see trace.go. Earlier releases write 0.
	tracedFrom uint64

	// These are not stored; see restore.go.
	mustJump        bool // an earlier run may have issued the numbers from next on
	awaitsWatermark bool // the receiver has not answered since Open, so offered must not rise
}

const stateSize = 16 + 16 + 7*8 + 4

// failuresOf returns s.attempts if they are those of message seq.
func (s *state) failuresOf(seq uint64) uint32 {
	if seq != s.failed {
		return 0
	}
	return s.attempts
}

func (s *state) encode(node string) []byte {
	b := make([]byte, store.HeaderSize, store.HeaderSize+stateSize+len(s.text))
	b = append(b, s.stream[:]...)
	b = append(b, s.inbox[:]...)
	b = store.Append64(b, s.next, s.acked, s.offered, s.count, s.bytes, s.failed, s.tracedFrom)
	b = binary.BigEndian.AppendUint32(b, s.attempts)
	return store.AddChecksum("receiver "+node, append(b, s.text...))
}

// decodeState: errors are *DamagedErrors.
func decodeState(node string, value []byte) (state, error) {
	b, err := verifyChecksum("state of receiver "+node, "receiver "+node, value, stateSize)
	if err != nil {
		return state{}, err
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(b[32+8*i:]) }
	return state{
		stream: codec.OutboxStream(b), inbox: [16]byte(b[16:]),
		next: number(0), acked: number(1), offered: number(2), count: number(3), bytes: number(4), failed: number(5),
		tracedFrom: number(6),
		attempts:   binary.BigEndian.Uint32(b[32+7*8:]),
		text:       string(b[stateSize:]),
	}, nil
}

// admitReceiver gives node a state, unless there are too many. After an error nothing has changed.
func (c *change) admitReceiver(node string) error {
	if c.state(node) != nil {
		return nil
	}
	if len(c.o.queues)+len(c.states) >= maxReceivers && !c.evictReceiver() {
		return &FullError{What: "receivers", Used: maxReceivers, Size: 1, Limit: maxReceivers}
	}
	c.addReceiver(node)
	return nil
}

func (c *change) addReceiver(node string) {
	first := lastNumber(c.tx, node) + 1
	c.states[node] = &state{stream: newStream(), next: first, acked: first - 1, offered: first - 1, tracedFrom: first, mustJump: c.o.hasHistory}
}

// lastNumber returns the highest number that an earlier stream to node has left outside its queue, or 0.
func lastNumber(tx *bbolt.Tx, node string) (last uint64) {
	for _, name := range [][]byte{bucketDeadLetters, bucketDelayed, bucketResults} {
		if tx.Bucket(name) == nil {
			continue
		}
		cursor := tx.Bucket(name).Cursor()
		k, _ := cursor.Seek(idKey(ID{node, firstJobID}))
		if k != nil {
			k, _ = cursor.Prev()
		} else if firstKey(tx.Bucket(name), nil) != nil { // Last never returns once a transaction has emptied all pages
			k, _ = cursor.Last()
		}
		if id, ok := parseIDKey(k); ok && id.Node == node {
			last = max(last, id.Seq)
		}
	}
	return last
}

// evictReceiver deletes an absent receiver without messages, if there is one. Its next message begins a new stream.
func (c *change) evictReceiver() bool {
	if c.tombstones > 0 {
		return false // a queue without messages may hold dead letters
	}
	c.o.mu.Lock()
	defer c.o.mu.Unlock()
	for node, q := range c.o.queues {
		_, changed := c.states[node]
		if _, online := c.o.online[node]; q.state.count == 0 && !q.running && !online && !changed && !hasDelayed(c.tx, node) {
			c.states[node], c.o.hasHistory = nil, true
			return true
		}
	}
	return false
}

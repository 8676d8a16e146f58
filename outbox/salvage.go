package outbox

import (
	"bytes"
	"encoding/binary"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// whyRescued is the text of a dead letter that salvage has made of a waiting message.
const whyRescued = "it was recovered from a damaged file, and may have been handled or removed already"

// rescuer puts records back that salvage finds in unreachable pages. A record's checksum covers its key, which
// proves what the record is, but not that it is current: free pages hold records that left the outbox long ago.
// A record is therefore restored only if an index still lists it. Queues have no index, so their records become
// dead letters in the state Unknown.
type rescuer struct {
	tx      *bbolt.Tx
	lacking map[string]*lackingQueue
}

// lackingQueue is a queue that has fewer records than its state says.
type lackingQueue struct {
	state
	present uint64
}

// rescue is the store.Rescue of an outbox.
func rescue(tx *bbolt.Tx) func(k, v []byte) {
	for _, name := range allBuckets() {
		store.EnsureBucket(tx, name)
	}
	r := &rescuer{tx: tx, lacking: make(map[string]*lackingQueue)}
	for node, value := range store.Pairs(tx.Bucket(bucketReceivers), nil) {
		st, err := decodeState(string(node), value)
		q := &lackingQueue{state: st}
		for range records(tx, string(node), nil) {
			q.present++
		}
		if err == nil && q.present < st.count {
			r.lacking[string(node)] = q
		}
	}
	return r.offer
}

func (r *rescuer) offer(k, v []byte) {
	if id, ok := parseIDKey(k); ok {
		r.restoreIndexed(id, v)
	} else if len(k) == 8 {
		for node, q := range r.lacking {
			r.setAside(q, ID{node, binary.BigEndian.Uint64(k)}, v)
		}
	}
}

// restoreIndexed restores a delayed job, a dead letter or an ending.
func (r *rescuer) restoreIndexed(id ID, value []byte) {
	hasKey := func(index, key []byte) bool { return bytes.Equal(firstKey(r.tx.Bucket(index), key), key) }
	var bucket []byte
	if job, err := decodeRecord(id, value); err == nil && hasKey(bucketDue, dueKey(job.begin, id)) {
		bucket = bucketDelayed
	} else if a, err := decodeAside(id, value); err == nil && bytes.Equal(r.tx.Bucket(bucketOrder).Get(seqKey(a.order)), idKey(id)) {
		bucket = bucketAside
	} else if e, err := decodeEnding(id, value); err == nil && hasKey(bucketEndTimes, timeKey(e.at, id)) {
		bucket = bucketEndings
	}
	if bucket != nil && store.Lookup(r.tx.Bucket(bucket), idKey(id)) == nil {
		store.Must(store.EnsureBucket(r.tx, bucket).Put(idKey(id), bytes.Clone(value)))
	}
}

// setAside makes a dead letter of value if it is the record at place, and nothing says that it has left q.
func (r *rescuer) setAside(q *lackingQueue, place ID, value []byte) {
	if place.Seq <= q.acked || place.Seq >= q.next {
		return
	}
	if _, err := decodeRecord(place, value); err != nil || r.isAccountedFor(place, handleOf(place, value)) {
		return
	}
	order := r.tx.Bucket(bucketOrder)
	number, err := order.NextSequence()
	store.Must(err)
	letter := aside{order: number, when: time.Now(), reason: Unknown, text: whyRescued, value: value}
	store.Must(r.tx.Bucket(bucketAside).Put(idKey(place), letter.encode(place)))
	store.Must(order.Put(seqKey(number), idKey(place)))

	q.count = max(q.count-1, q.present) // load counts the rest as vanished
	q.tracedFrom = 0                    // an outdated record may stand in for one that is lost
	store.Must(r.tx.Bucket(bucketReceivers).Put([]byte(place.Node), q.encode(place.Node)))
}

// isAccountedFor reports whether the file has the message that was at place, or knows how it ended.
func (r *rescuer) isAccountedFor(place, handle ID) bool {
	_, isLeftover := leftoverOf(r.tx, place)
	now := placeOf(r.tx, handle)
	return isLeftover || now != place && now != handle ||
		recordInFile(r.tx, place).value != nil ||
		delayedRecord(r.tx, handle).value != nil ||
		r.tx.Bucket(bucketAside).Get(idKey(place)) != nil ||
		store.Lookup(r.tx.Bucket(bucketEndings), idKey(handle)) != nil
}

package outbox

import (
	"bytes"
	"encoding/binary"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const whyRescued = "it was recovered from a damaged file, and may have been handled or removed already"

// A rescuer restores records that salvage finds in unreachable pages. A valid checksum does not prove that a record is
// current, because free pages hold records that left the outbox long ago. A record is therefore restored only if an
// index still lists it. Queues have no index, so their records become dead letters with the reason Unknown.
type rescuer struct {
	tx         kv.Tx
	incomplete map[string]*incompleteQueue
}

// An incompleteQueue is a queue that has fewer records than its state counts.
type incompleteQueue struct {
	state
	present uint64
}

func rescue(file *bbolt.Tx) func(k, v []byte) {
	tx := kv.FileTx(file)
	for _, name := range allBuckets() {
		tx.EnsureBucket(name)
	}
	r := &rescuer{tx: tx, incomplete: make(map[string]*incompleteQueue)}
	for node, value := range tx.Bucket(bucketReceivers).Pairs(nil) {
		st, err := decodeState(string(node), value)
		q := &incompleteQueue{state: st}
		for range records(tx, string(node), nil) {
			q.present++
		}
		if err == nil && q.present < st.count {
			r.incomplete[string(node)] = q
		}
	}
	return r.offer
}

func (r *rescuer) offer(k, v []byte) {
	if id, ok := parseIDKey(k); ok {
		r.restoreIndexed(id, v)
	} else if len(k) == 8 {
		for node, q := range r.incomplete {
			r.makeDeadLetter(q, ID{node, binary.BigEndian.Uint64(k)}, v)
		}
	}
}

func (r *rescuer) restoreIndexed(id ID, value []byte) {
	hasKey := func(index, key []byte) bool { return bytes.Equal(firstKey(r.tx.Bucket(index), key), key) }
	var bucket []byte
	if job, err := decodeRecord(id, value); err == nil && hasKey(bucketDue, dueKey(job.begin, id)) {
		bucket = bucketDelayed
	} else if a, err := decodeDeadLetter(id, value); err == nil && bytes.Equal(r.tx.Bucket(bucketOrder).Get(store.SeqKey(a.order)), idKey(id)) {
		bucket = bucketDeadLetters
	} else if e, err := decodeJobResult(id, value); err == nil && hasKey(bucketResultTimes, timeKey(e.at, id)) {
		bucket = bucketResults
	}
	if bucket != nil && r.tx.Bucket(bucket).Get(idKey(id)) == nil {
		r.tx.EnsureBucket(bucket).Put(idKey(id), bytes.Clone(value))
	}
}

func (r *rescuer) makeDeadLetter(q *incompleteQueue, seqID ID, value []byte) {
	if seqID.Seq <= q.acked || seqID.Seq >= q.next {
		return
	}
	if _, err := decodeRecord(seqID, value); err != nil || r.isAccountedFor(seqID, jobIDOf(seqID, value)) {
		return
	}
	order := r.tx.Bucket(bucketOrder)
	number := order.NextSequence()
	letter := deadLetter{order: number, when: time.Now(), reason: Unknown, text: whyRescued, value: value}
	r.tx.Bucket(bucketDeadLetters).Put(idKey(seqID), letter.encode(seqID))
	order.Put(store.SeqKey(number), idKey(seqID))

	q.count = max(q.count-1, q.present) // load counts the rest as vanished
	q.tracedFrom = 0                    // this record may be outdated, and so hide the loss of another from the count
	r.tx.Bucket(bucketReceivers).Put([]byte(seqID.Node), q.encode(seqID.Node))
}

// isAccountedFor reports whether the file contains the message that was at seqID, or a record of its outcome.
func (r *rescuer) isAccountedFor(seqID, jobID ID) bool {
	_, isCovered := tombstoneOf(r.tx, seqID)
	now := seqIDOf(r.tx, jobID)
	return isCovered || now != seqID && now != jobID ||
		recordInFile(r.tx, seqID).value != nil ||
		delayedRecord(r.tx, jobID).value != nil ||
		r.tx.Bucket(bucketDeadLetters).Get(idKey(seqID)) != nil ||
		r.tx.Bucket(bucketResults).Get(idKey(jobID)) != nil
}

package outbox

import (
	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// The usual message is plain and gets delivered. It leaves no job result, and so costs nothing: it is known by the
// lack of any trace. That holds from state.tracedFrom on, which moves past each trace that is lost.

// tracelessJob returns the Job for an ID that has no message and no job result.
func tracelessJob(tx *bbolt.Tx, id ID) (Job, error) {
	st, _ := decodeState(id.Node, tx.Bucket(bucketReceivers).Get([]byte(id.Node)))
	if st.tracedFrom == 0 || id.Seq < st.tracedFrom || id.Seq >= st.next || isUnused(tx, id) {
		return Job{}, ErrNotFound
	}
	if !codec.IsGroup(id.Node) && id.Seq > st.acked { // no receiver has acknowledged it, so damage has taken it
		return Job{}, ErrNotFound
	}
	return Job{Entry: Entry{ID: id, MaybeHandled: true}, State: JobDone}, nil
}

// traceSeq notes whether a new sequence number is an ID, which that of a message with a job ID is not. The sequence of
// the queue's bucket is where the present run of such jobs began, or 0. A plain message makes a job result of that run.
func (c *change) traceSeq(queue *bbolt.Bucket, seqID ID, isID bool) {
	switch first := queue.Sequence(); {
	case first == 0 && !isID:
		store.Must(queue.SetSequence(seqID.Seq))
	case first != 0 && isID:
		store.Must(queue.SetSequence(0))
		c.storeResult(ID{seqID.Node, seqID.Seq - 1}, jobResult{fate: fateUnused, detail: first})
	}
}

// isUnused reports whether seqID is in a run of traceSeq.
func isUnused(tx *bbolt.Tx, seqID ID) bool {
	if queue := queueOf(tx, seqID.Node); queue != nil && queue.Sequence() != 0 && seqID.Seq >= queue.Sequence() {
		return true
	}
	for k, v := range store.Pairs(tx.Bucket(bucketResults), idKey(seqID)) {
		last, _ := parseIDKey(k)
		e, _ := decodeJobResult(last, v)
		return last.Node == seqID.Node && e.fate == fateUnused && e.firstUnused() <= seqID.Seq
	}
	return false
}

// loseTrace keeps a message of which nothing stays from being taken for delivered.
func (c *change) loseTrace(id ID) {
	c.ended = append(c.ended, id)
	if st := c.state(id.Node); st != nil && id.Seq < st.next {
		st.tracedFrom = max(st.tracedFrom, id.Seq+1)
	}
}

// restartTraces is for a queue that messages may have left unrecorded: by damage, or under an earlier release.
func (c *change) restartTraces(node string) {
	st := c.state(node)
	var first, next uint64 // of the last run of messages without a gap
	for s := range records(c.tx, node, nil) {
		if s.Seq != next {
			first = s.Seq
		}
		next = s.Seq + 1
	}
	if next != st.next {
		first = st.next
	}
	st.tracedFrom = max(st.tracedFrom, first)
}

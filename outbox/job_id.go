package outbox

import (
	"bytes"
	"encoding/binary"
	"iter"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A message has two identifiers. Its sequence number is its position in a queue, and is all that delivery uses.
// Its job ID is the ID that users see. A job that is delayed or retried gets a new sequence number, but keeps its
// job ID. A plain message, which has none of the options Result, At and Attempts, uses its sequence number as its ID.
//
// Both identifiers have the type ID. Variables are named seqID or jobID to tell them apart.

// bucketJobIndex maps job IDs to sequence numbers. It has a jobIndexKey for each queued message and dead letter whose
// two identifiers differ.
var bucketJobIndex = []byte("places")

func jobIndexKey(jobID, seqID ID) []byte { return store.Append64(idKey(jobID), seqID.Seq) }

func (c *change) indexJob(seqID ID, value []byte) {
	if jobID := jobIDOf(seqID, value); jobID != seqID {
		growingBucket(c.tx, bucketJobIndex).Put(jobIndexKey(jobID, seqID), nil)
	}
}

func (c *change) unindexJob(seqID ID, value []byte) {
	if jobID := jobIDOf(seqID, value); jobID != seqID {
		growingBucket(c.tx, bucketJobIndex).Delete(jobIndexKey(jobID, seqID))
	}
}

func seqIDOf(tx kv.Tx, jobID ID) ID {
	prefix := idKey(jobID)
	if seq, ok := bytes.CutPrefix(firstKey(tx.Bucket(bucketJobIndex), prefix), prefix); ok && len(seq) == 8 {
		return ID{jobID.Node, binary.BigEndian.Uint64(seq)}
	}
	return jobID
}

type location uint8

const (
	nowhere location = iota
	inQueue
	inDelayed
	inDeadLetters
)

type located struct {
	location location
	stored

	// These fields are set only for a dead letter; see findDeadLetter.
	letter deadLetter
	order  []byte
}

func locate(tx kv.Tx, id ID) located {
	if s := delayedRecord(tx, id); s.value != nil {
		return located{location: inDelayed, stored: s}
	}
	m := located{location: inQueue, stored: queued(tx, seqIDOf(tx, id))}
	if m.value == nil {
		var err error
		m.letter, m.order, err = findDeadLetter(tx, m.ID)
		if err != nil {
			return located{}
		}
		m.location, m.value = inDeadLetters, m.letter.value
	}
	if m.jobID() != id {
		return located{}
	}
	return m
}

func (c *change) verifyJobIndex() {
	c.verifyIndex(bucketJobIndex, func(add func(key []byte)) {
		for _, messages := range messagesBySeq(c.tx, ID{}) {
			for seqID, jobID := range messages {
				if jobID != seqID {
					add(jobIndexKey(jobID, seqID))
				}
			}
		}
	})
}

// messagesBySeq returns three iterators: over the moved dead letters, the dead letters that are still in their queues,
// and the queued messages. Each yields sequence numbers with their job IDs in ascending order, starting at from.
func messagesBySeq(tx kv.Tx, from ID) []iter.Seq2[ID, ID] {
	waiting := func(yield func(seqID, jobID ID) bool) {
		for name := range tx.Bucket(bucketQueues).Pairs([]byte(from.Node)) {
			var first []byte
			if string(name) == from.Node {
				first = store.SeqKey(from.Seq)
			}
			for s := range records(tx, string(name), first) {
				if s.Seq != 0 && !yield(s.ID, s.jobID()) {
					return
				}
			}
		}
	}
	return append(deadLettersBySeq(tx, from), waiting)
}

func deadLettersBySeq(tx kv.Tx, from ID) []iter.Seq2[ID, ID] {
	moved := func(yield func(seqID, jobID ID) bool) {
		for k, v := range storedDeadLetters(tx, idKey(from)) {
			seqID, ok := parseIDKey(k)
			a, _ := decodeDeadLetter(seqID, v)
			if ok && !yield(seqID, jobIDOf(seqID, a.value)) {
				return
			}
		}
	}
	inPlace := func(yield func(seqID, jobID ID) bool) {
		for seqID, a := range deadLettersInPlace(tx, from) {
			if !yield(seqID, jobIDOf(seqID, a.value)) {
				return
			}
		}
	}
	return []iter.Seq2[ID, ID]{moved, inPlace}
}

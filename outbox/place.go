package outbox

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math/rand/v2"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A message has a place, which is its number in its queue, and a handle, which is the ID that users have.
// Delivery knows only places. A job that is delayed or retried gets a new one at the end of its queue, and keeps
// its handle. For a plain message the two are the same.

// bucketPlaces has the placeKey of each waiting message and dead letter whose handle is not its place.
var bucketPlaces = []byte("places")

func placeKey(handle, place ID) []byte { return append64(idKey(handle), place.Seq) }

// firstHandle is above all places, and below all numbers of newHandle.
const firstHandle = protocol.FirstJobNumber

// newHandle returns the number for a job. It is made of the time and of chance: an ID that is taken to another
// node, or to a restored file, must not find another job's result there.
func (o *Outbox) newHandle() uint64 {
	const randomBits, maxStep = 20, 1 << 10
	now := time.Now()
	fresh := uint64(now.UnixMilli())<<randomBits + rand.Uint64N(1<<randomBits)
	if !clockIsSet(now) {
		fresh = firstHandle + rand.Uint64N(firstHandle/4)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lastHandle = max(fresh, o.lastHandle+1+rand.Uint64N(maxStep))
	return o.lastHandle
}

// clockIsSet reports whether now is after 2004. A clock that is not set may show the same time after each boot.
func clockIsSet(now time.Time) bool { return now.UnixMilli() >= firstHandle>>20 }

// notePlace lets the handle of a record lead to place.
func (c *change) notePlace(place ID, value []byte) {
	if handle := handleOf(place, value); handle != place {
		store.Must(growingBucket(c.tx, bucketPlaces).Put(placeKey(handle, place), nil))
	}
}

// dropPlace undoes notePlace.
func (c *change) dropPlace(place ID, value []byte) {
	if handle := handleOf(place, value); handle != place {
		store.Must(growingBucket(c.tx, bucketPlaces).Delete(placeKey(handle, place)))
	}
}

func placeOf(tx *bbolt.Tx, handle ID) ID {
	prefix := idKey(handle)
	if seq, ok := bytes.CutPrefix(firstKey(tx.Bucket(bucketPlaces), prefix), prefix); ok && len(seq) == 8 {
		return ID{handle.Node, binary.BigEndian.Uint64(seq)}
	}
	return handle
}

// shelf is the part of the file that has a message.
type shelf uint8

const (
	nowhere shelf = iota
	inQueue
	amongDelayed
	amongDead
)

// located is a message that was looked up by its handle.
type located struct {
	shelf shelf
	stored

	// Of a dead letter; see findAside.
	letter aside
	order  []byte
}

// locate finds the message that users know as id.
func locate(tx *bbolt.Tx, id ID) located {
	if s := delayedRecord(tx, id); s.value != nil {
		return located{shelf: amongDelayed, stored: s}
	}
	m := located{shelf: inQueue, stored: queued(tx, placeOf(tx, id))}
	if m.value == nil {
		var err error
		m.letter, m.order, err = findAside(tx, m.ID)
		if err != nil {
			return located{}
		}
		m.shelf, m.value = amongDead, m.letter.value
	}
	if m.handle() != id {
		return located{}
	}
	return m
}

// verifyPlaces makes bucketPlaces agree with the messages.
func (c *change) verifyPlaces() {
	c.verifyIndex(bucketPlaces, func(add func(key []byte)) {
		for _, messages := range placedMessages(c.tx, ID{}) {
			for place, handle := range messages {
				if handle != place {
					add(placeKey(handle, place))
				}
			}
		}
	})
}

// placedMessages returns the waiting messages and the two kinds of dead letters. Each sequence
// yields places and their handles, sorted by place, beginning at from.
func placedMessages(tx *bbolt.Tx, from ID) []iter.Seq2[ID, ID] {
	waiting := func(yield func(place, handle ID) bool) {
		for name := range store.Pairs(tx.Bucket(bucketQueues), []byte(from.Node)) {
			var first []byte
			if string(name) == from.Node {
				first = seqKey(from.Seq)
			}
			for s := range records(tx, string(name), first) {
				if s.Seq != 0 && !yield(s.ID, s.handle()) {
					return
				}
			}
		}
	}
	return append(placedLetters(tx, from), waiting)
}

// placedLetters is placedMessages without the waiting ones.
func placedLetters(tx *bbolt.Tx, from ID) []iter.Seq2[ID, ID] {
	moved := func(yield func(place, handle ID) bool) {
		for k, v := range storedLetters(tx, idKey(from)) {
			place, ok := parseIDKey(k)
			a, _ := decodeAside(place, v)
			if ok && !yield(place, handleOf(place, a.value)) {
				return
			}
		}
	}
	inPlace := func(yield func(place, handle ID) bool) {
		for place, a := range lettersInPlace(tx, from) {
			if !yield(place, handleOf(place, a.value)) {
				return
			}
		}
	}
	return []iter.Seq2[ID, ID]{moved, inPlace}
}

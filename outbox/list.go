package outbox

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// listChunk is the number of keys that a listing reads at a time from each part of the file.
const listChunk = 256

// List returns up to limit queued messages, delayed messages and dead letters, without their bodies. Entries
// are sorted by receiver and sequence number, starting with the first ID that follows after. If node is not
// empty, only that receiver's messages are listed.
//
// Errors: ErrClosed, *StoreError.
func (o *Outbox) List(node string, after ID, limit int) ([]Entry, error) {
	from := ID{Node: node}
	if after.Node >= node && after != (ID{}) {
		from = after.successor()
	}
	var all []Entry
	for more := true; more && len(all) < limit; {
		err := o.store.View(func(tx *bbolt.Tx) error {
			keys := firstListed(node, append(messagesBySeq(tx, from), jobIDs(tx, bucketDelayed, from), jobIDs(tx, bucketJobIndex, from)))
			more = len(keys) == listChunk
			for _, k := range keys {
				from = k.key.successor()
				if k.key != k.jobID || len(all) == limit { // such a sequence number is listed under its job ID
					continue
				}
				if m := locate(tx, k.jobID); m.shelf != nowhere {
					all = append(all, o.entryOf(tx, &m))
				}
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("outbox: list: %w", err)
		}
	}
	return all, nil
}

// DeadLetters returns an iterator over the dead letters for node, or for all receivers if node is empty,
// without their bodies. It does not read other messages. Entries are sorted by receiver, then by their
// original queue order.
//
// Iteration stops after an error: ErrClosed or *StoreError.
func (o *Outbox) DeadLetters(node string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		from := ID{Node: node}
		for more := true; more; {
			var page []Entry
			err := o.store.View(func(tx *bbolt.Tx) error {
				keys := firstListed(node, deadLettersBySeq(tx, from))
				more = len(keys) == listChunk
				for _, k := range keys {
					from = k.key.successor()
					if a, _, err := findDeadLetter(tx, k.key); err == nil {
						page = append(page, o.deadLetterEntry(tx, k.key, &a))
					}
				}
				return nil
			})
			if err != nil {
				yield(Entry{}, fmt.Errorf("outbox: dead letters: %w", err))
				return
			}
			for _, e := range page {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}

// successor returns the least ID that sorts behind id.
func (id ID) successor() ID {
	if id.Seq == math.MaxUint64 {
		return ID{Node: id.Node + "\x01"}
	}
	return ID{id.Node, id.Seq + 1}
}

// listed is a message under its key in some part of the file.
type listed struct{ key, jobID ID }

// firstListed merges sorted sequences of keys and job IDs, up to listChunk. A non-empty node is the last receiver.
func firstListed(node string, parts []iter.Seq2[ID, ID]) (all []listed) {
	for _, part := range parts {
		end := len(all) + listChunk
		for key, jobID := range part {
			if node != "" && key.Node != node || len(all) == end {
				break
			}
			all = append(all, listed{key, jobID})
		}
	}
	slices.SortFunc(all, func(a, b listed) int {
		return cmp.Or(cmp.Compare(a.key.Node, b.key.Node), cmp.Compare(a.key.Seq, b.key.Seq))
	})
	return all[:min(len(all), listChunk)]
}

// jobIDs is a part for firstListed, of a bucket whose keys begin with the idKey of a job ID.
func jobIDs(tx *bbolt.Tx, bucket []byte, from ID) iter.Seq2[ID, ID] {
	return func(yield func(key, jobID ID) bool) {
		for k := range store.Pairs(tx.Bucket(bucket), idKey(from)) {
			id, ok := parseIDKey(k[:min(bytes.IndexByte(k, 0)+9, len(k))])
			if ok && !yield(id, id) {
				return
			}
		}
	}
}

// Show returns a message with its body. For a damaged record it returns a partial Entry and a
// *DamagedError.
//
// Other errors: ErrNotFound, ErrClosed, *StoreError.
func (o *Outbox) Show(id ID) (Entry, error) {
	var e Entry
	err := o.store.View(func(tx *bbolt.Tx) error {
		m := locate(tx, id)
		if m.shelf == nowhere {
			return ErrNotFound
		}
		e = o.entryOf(tx, &m)
		r, err := m.decode()
		e.Body = bytes.Clone(r.body)
		return err
	})
	if errors.Is(err, ErrNotFound) {
		err = ErrNotFound // no error of the file
	}
	if err != nil {
		return e, fmt.Errorf("outbox: show %v: %w", id, err)
	}
	return e, nil
}

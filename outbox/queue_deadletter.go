package outbox

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Reason describes why a message became a dead letter.
type Reason uint8

const (
	Expired Reason = 1 + iota // the TTL expired before the message was handled
	Failed                    // the handler failed too often or returned ErrNever, or the message exceeds the current size limit of either node
	Damaged                   // the record on disk is damaged; the message may have been handled
	Unknown                   // delivery was abandoned without a response from the receiver; the message may have been handled
)

// String returns "expired", "failed", "damaged" or "unknown".
func (r Reason) String() string {
	if r < Expired || r > Unknown {
		return fmt.Sprintf("reason %d", uint8(r))
	}
	return [...]string{Expired: "expired", Failed: "failed", Damaged: "damaged", Unknown: "unknown"}[r]
}

// A deadLetter is the stored form of a message whose delivery was abandoned. It contains the original record, so that
// Retry can queue the message again.
type deadLetter struct {
	order  uint64 // position in bucketOrder
	when   time.Time
	reason Reason
	text   string
	value  []byte // the original encoded record
}

const deadLetterHeader = store.HeaderSize + 8 + 8 + 1 + 2

func (a *deadLetter) encode(id ID) []byte {
	b := make([]byte, store.HeaderSize, deadLetterHeader+len(a.text)+len(a.value))
	b = store.Append64(b, a.order, uint64(a.when.UnixMilli()))
	b = append(b, byte(a.reason))
	b = binary.BigEndian.AppendUint16(b, uint16(len(a.text)))
	b = append(b, a.text...)
	return store.AddChecksum("aside "+id.String(), append(b, a.value...))
}

// decodeDeadLetter decodes a dead letter. If the value is damaged, it returns a displayable placeholder and the error.
func decodeDeadLetter(id ID, value []byte) (deadLetter, error) {
	b, err := verifyChecksum(fmt.Sprintf("dead letter %v", id), "aside "+id.String(), value, deadLetterHeader-store.HeaderSize)
	if err != nil {
		return deadLetter{reason: Damaged, text: err.Error(), value: value}, err
	}
	n := int(binary.BigEndian.Uint16(b[17:]))
	a := deadLetter{
		order:  binary.BigEndian.Uint64(b),
		when:   time.UnixMilli(int64(binary.BigEndian.Uint64(b[8:]))),
		reason: Reason(b[16]),
	}
	b = b[19:]
	a.text, a.value = string(b[:min(n, len(b))]), b[min(n, len(b)):]
	a.text = cmp.Or(a.text, "the outbox had no space for the details")
	return a, nil
}

func (c *change) makeDeadLetter(s stored, reason Reason, text string) {
	a := readAssignment(c.tx, s.ID)
	kept := assignment{crashes: a.crashes}
	if a.maybeHandled() {
		kept.uncertainty = possiblyHandled
	}
	if s.jobID() != s.ID {
		kept.failures = c.failuresOf(s.ID)
	}
	c.dequeue(s)
	o, id := c.o, ID{s.Node, cmp.Or(s.Seq, 1<<62)}
	c.countDead(id.Node, 1)
	if _, covered := tombstoneOf(c.tx, s.ID); covered {
		if kept.maybeHandled() && reason != Damaged {
			reason = Unknown // on a full disk, only the reason can record the uncertainty
		}
		c.cover(id, reason, text)
	} else {
		if kept != (assignment{}) { // the dead letter format has no fields for this history
			c.writeAssignment(id, kept)
		}
		id = c.storeDeadLetter(id, deadLetter{when: time.Now(), reason: reason, text: text, value: s.value})
	}
	if reason == Damaged && locate(c.tx, jobIDOf(id, s.value)).location == nowhere { // the damage affected the job ID or the key
		c.indexJob(id, s.value)
	}
	id = jobIDOf(id, s.value)
	c.ended = append(c.ended, id)
	if reason == Failed {
		c.count(&o.stats.Failed, 1)
	} else if reason != Damaged {
		c.count(&o.stats.Expired, 1)
	}
	c.log(o.quiet.Warn, "message moved to the dead letters", slog.String("id", id.String()), slog.String("reason", reason.String()), slog.String("err", text))
}

func (c *change) failuresOf(seqID ID) uint32 {
	if st := c.state(seqID.Node); st != nil && !protocol.IsGroup(seqID.Node) {
		return st.failuresOf(seqID.Seq) &^ attemptsNever
	}
	return readAssignment(c.tx, seqID).failures
}

// storeDeadLetter writes a dead letter. It returns the ID under which the letter is stored, which is id unless that is
// already taken.
func (c *change) storeDeadLetter(id ID, a deadLetter) ID {
	dead, order := c.tx.Bucket(bucketDeadLetters), c.tx.Bucket(bucketOrder)
	number := order.NextSequence()
	for n := uint64(1); dead.Get(idKey(id)) != nil; n++ {
		id.Seq = number<<32 + n // a damaged key collides with an existing dead letter
	}
	a.order = number
	if !c.hasSpaceForText(id.Node, &a) {
		a.text = ""
	}
	v := a.encode(id)
	dead.Put(idKey(id), v)
	order.Put(store.SeqKey(number), idKey(id))
	c.countDeadBytes(id.Node, v, 1)
	return id
}

func (c *change) dropDeadLetter(id ID, order []byte) {
	c.tx.Bucket(bucketOrder).Delete(order)
	a, _, err := findDeadLetter(c.tx, id)
	if err != nil {
		return
	}
	c.countDead(id.Node, -1)
	c.unindexJob(id, a.value)
	c.takeAssignment(id)
	if _, covered := tombstoneOf(c.tx, id); covered {
		c.cover(id, 0, "")
		return
	}
	dead := c.tx.Bucket(bucketDeadLetters)
	c.countDeadBytes(id.Node, dead.Get(idKey(id)), -1)
	if st := c.state(id.Node); c.inPlace && st != nil && id.Seq < st.next {
		c.cover(id, 0, "")
	} else {
		dead.Delete(idKey(id))
	}
}

func (c *change) dequeue(s stored) {
	st := c.state(s.Node)
	if st == nil || queueOf(c.tx, s.Node).Get(s.key) == nil { // iteration found the record, but a lookup does not
		store.Must(&store.DamagedError{What: "queue of receiver " + s.Node, Text: "its keys are out of order"})
	}
	c.resize(st, -1, -store.Cost(len(s.value)))
	if protocol.IsGroup(s.Node) {
		c.dropAssignment(s.ID)
		c.then(func() { c.o.noteGoneLocked(s.ID) })
	} else {
		c.takeAssignment(s.ID)
	}
	// A sequence number outside this range means a damaged key. Erase such a record, because its tombstone could hide a
	// later message.
	if c.inPlace && s.Seq > 0 && s.Seq < st.next {
		c.cover(s.ID, 0, "")
	} else {
		c.erase(s)
	}
}

func (c *change) erase(s stored) {
	if c.expiry > 0 { // delete the expiry index entry now, because no quota accounts for it
		r, _ := s.decode()
		c.tx.Bucket(bucketExpiry).Delete(timeKey(r.expires, s.ID))
	}
	queueOf(c.tx, s.Node).Delete(s.key)
}

func (c *change) damagedRecord(s stored, err error) {
	c.damaged(err)
	c.makeDeadLetter(s, Damaged, err.Error())
}

func storedDeadLetters(tx kv.Tx, first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		for k, v := range tx.Bucket(bucketDeadLetters).Pairs(first) {
			id, _ := parseIDKey(k)
			if _, covered := tombstoneOf(tx, id); !covered && !yield(k, v) {
				return
			}
		}
	}
}

func (c *change) loadDeadLetters() {
	var present, listed uint64
	for k, v := range storedDeadLetters(c.tx, nil) {
		c.countDead(string(nodeOfKey(k)), 1)
		present++
		c.countDeadBytes(string(nodeOfKey(k)), v, 1)
	}
	var lost [][]byte
	for k, v := range c.tx.Bucket(bucketOrder).Pairs(nil) {
		listed++
		if c.tx.Bucket(bucketDeadLetters).Get(v) == nil {
			lost = append(lost, k)
		}
	}
	if lost == nil {
		return
	}
	for _, k := range lost {
		c.tx.Bucket(bucketOrder).Delete(k)
	}
	c.count(&c.o.stats.Vanished, listed-min(listed, present)) // a dead letter with a damaged key still exists
	c.damaged(&DamagedError{"list of dead letters", fmt.Sprintf("%d of its %d records cannot be found", len(lost), listed)})
}

func findDeadLetter(tx kv.Tx, id ID) (a deadLetter, order []byte, err error) {
	if l, covered := tombstoneOf(tx, id); covered {
		s := recordInFile(tx, id)
		if l.reason == 0 || s.value == nil {
			return deadLetter{}, nil, ErrNotFound
		}
		return l.letter(s), nil, nil
	}
	v := tx.Bucket(bucketDeadLetters).Get(idKey(id))
	if v == nil {
		return deadLetter{}, nil, ErrNotFound
	}
	a, damaged := decodeDeadLetter(id, v)
	if damaged == nil {
		return a, store.SeqKey(a.order), nil
	}
	for k, v := range tx.Bucket(bucketOrder).Pairs(nil) {
		if bytes.Equal(v, idKey(id)) {
			return a, k, nil
		}
	}
	return a, nil, nil
}

package outbox

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

var (
	bucketResults     = []byte("endings")  // idKey of a job ID → job result
	bucketResultTimes = []byte("endtimes") // index of bucketResults by timeKey
)

// A jobResult records the outcome of a message that has left the outbox, including the handler's result if one was
// requested. Outbox.Job reads it. It is deleted after Config.KeepResults.
type jobResult struct {
	at        instant
	when, put time.Time
	fate      fate
	detail    uint64 // meaning depends on fate; see retriedAs, firstUnused and dropReason
	failures  uint32
	topic     string

	maybeHandled, wantsResult, hasResult bool

	body []byte // the result, or the reason why there is none
}

func (e *jobResult) retriedAs() uint64 { return e.detail }

// firstUnused returns the start of the range that a result with fateUnused represents.
func (e *jobResult) firstUnused() uint64 { return e.detail }

func (e *jobResult) dropReason() Reason { return Reason(e.detail) }

// fate is the reason why a message left the outbox. Its values are stored on disk.
type fate uint8

const (
	fateDelivered fate = iota
	fateRemoved
	fateRetried // a plain dead letter that Retry has given a new ID
	fateUnused  // ends a range of sequence numbers that were never issued as IDs; see traceSeq
	fateDropped // a dead letter that an older release evicted
)

const (
	resultMaybeHandled = 1 << iota
	resultWanted
	resultPresent
	resultFlags = 1<<iota - 1
)

const (
	jobResultSize = 4*8 + 4 + 3
	resultFlagsAt = 4*8 + 4 + 1
)

func (e *jobResult) encode(id ID) []byte {
	flags := store.BitIf(e.maybeHandled, resultMaybeHandled) | store.BitIf(e.wantsResult, resultWanted) | store.BitIf(e.hasResult, resultPresent)
	b := make([]byte, store.HeaderSize, store.HeaderSize+jobResultSize+len(e.topic)+len(e.body))
	b = store.Append64(b, uint64(e.at), uint64(e.when.UnixMilli()), uint64(e.put.UnixMilli()), e.detail)
	b = binary.BigEndian.AppendUint32(b, e.failures)
	b = append(b, byte(e.fate), flags, byte(len(e.topic)))
	b = append(b, e.topic...)
	return store.AddChecksum("ending "+id.String(), append(b, e.body...))
}

// decodeJobResult decodes a job result, whose body aliases value. Any error is a *DamagedError.
func decodeJobResult(id ID, value []byte) (jobResult, error) {
	what := "the result of " + id.String()
	b, err := verifyChecksum(what, "ending "+id.String(), value, jobResultSize)
	if err != nil {
		return jobResult{}, err
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	how, flags, topic, rest := fate(b[36]), b[resultFlagsAt], int(b[38]), b[jobResultSize:]
	if how > fateDropped || flags&^resultFlags != 0 || topic > len(rest) {
		return jobResult{}, &DamagedError{what, "its format is unknown"}
	}
	return jobResult{
		at: instant(number(0)), when: time.UnixMilli(int64(number(1))), put: time.UnixMilli(int64(number(2))),
		fate: how, detail: number(3), failures: binary.BigEndian.Uint32(b[32:]),
		maybeHandled: flags&resultMaybeHandled != 0, wantsResult: flags&resultWanted != 0, hasResult: flags&resultPresent != 0,
		topic: string(rest[:topic]), body: rest[topic:],
	}, nil
}

func resultCost(key, value []byte) int64 {
	return store.Cost(len(key)+len(value)) + store.Cost(len(key))
}

// hasOutput reports whether an encoded job result contains a handler's result.
func hasOutput(value []byte) bool {
	const flags = store.HeaderSize + resultFlagsAt
	return len(value) > flags && value[flags]&resultPresent != 0
}

// countResult adds an encoded job result to the totals if sign is 1, and subtracts it if sign is -1. Subtract a result
// before you change its entry in bucketResultTimes; see isUnread.
func (c *change) countResult(key, value []byte, sign int64) {
	c.results += uint64(sign)
	size, kind := sign*resultCost(key, value), evictableShare
	c.resultsSize += size
	if isUnread(c.tx, key, value) {
		c.unread += uint64(sign)
		c.unreadSize += size
		kind = unreadShare
	}
	c.shares.add(kind, string(nodeOfKey(key)), size)
}

func outputsCost(outputs ...wirefmt.OutboxOutput) (size int64) {
	for _, out := range outputs {
		size += store.Cost(len(out.Body))
	}
	return size
}

const whyNoOutput = "the receiver sent no result: it had no space to store it, or this outbox was restored from a backup"

func (c *change) delivered(s stored, output *wirefmt.OutboxOutput) {
	c.unindexJob(s.ID, s.value)
	c.count(&c.o.stats.Delivered, 1)
	id := s.jobID()
	if id == s.ID && id.Seq >= c.state(id.Node).tracedFrom {
		c.dequeue(s)
		c.ended = append(c.ended, id)
		return
	}
	failures := c.failuresOf(s.ID)
	c.dequeue(s)
	r, _ := s.decode()
	e := jobResult{fate: fateDelivered, put: r.put, topic: r.topic, failures: failures, maybeHandled: true, wantsResult: r.result}
	switch {
	case !r.result:
	case output == nil:
		e.body = []byte(whyNoOutput)
	default:
		e.body, e.hasResult = output.Body, !output.Missing
	}
	c.storeResult(id, e)
}

func jobResultOf(e *Entry, how fate) jobResult {
	return jobResult{fate: how, put: e.Put, topic: e.Topic, failures: uint32(e.Attempts), maybeHandled: e.MaybeHandled, wantsResult: e.WantsResult}
}

// storeResult records the outcome of a message. On a full disk, it does so only if there is a handler's result to store.
func (c *change) storeResult(id ID, e jobResult) {
	if c.inPlace && !e.hasResult {
		c.loseTrace(id)
		return
	}
	e.at, e.when = c.o.clock.now(), time.Now()
	key, value := idKey(id), e.encode(id)
	c.deleteResult(key) // a number may be reused after damage
	c.evictResults(resultCost(key, value))
	growingBucket(c.tx, bucketResults).Put(key, value)
	growingBucket(c.tx, bucketResultTimes).Put(timeKey(e.at, id), nil)
	c.countResult(key, value, 1)
	c.ended = append(c.ended, id)
}

func (c *change) forgetResult(timeKey []byte) {
	_, id, _ := parseTimeKey(timeKey)
	c.deleteResult(idKey(id))
	c.tx.Bucket(bucketResultTimes).Delete(timeKey)
	c.loseTrace(id)
}

func (c *change) deleteResult(key []byte) {
	if value := c.tx.Bucket(bucketResults).Get(key); value != nil {
		c.countResult(key, value, -1)
		c.tx.Bucket(bucketResults).Delete(key)
	}
}

// forgetOldResults stops at an error, which has been logged, and leaves the remaining results to the next call.
func (o *Outbox) forgetOldResults() {
	now := o.clock.now()
	for {
		o.mu.Lock()
		oldest := o.oldestResult
		o.mu.Unlock()
		if oldest == 0 || now.sub(oldest) < o.cfg.KeepResults {
			return
		}
		err := o.doOp(o.ctx, &op{extraSize: 1, apply: func(c *change) error {
			for _, k := range keysUntil(c.tx, bucketResultTimes, now.add(-o.cfg.KeepResults), commitOps) {
				c.forgetResult(k)
			}
			return nil
		}})
		if err != nil {
			return
		}
	}
}

func (c *change) countAllResults() {
	for k, v := range c.tx.Bucket(bucketResults).Pairs(nil) {
		c.countResult(k, v, 1)
	}
}

func (c *change) loadResults() {
	damaged := make(map[string]error)
	had := c.verifyIndex(bucketResultTimes, func(add func(key []byte)) {
		for k, v := range c.tx.Bucket(bucketResults).Pairs(nil) {
			id, _ := parseIDKey(k)
			if e, err := decodeJobResult(id, v); err == nil {
				add(timeKey(e.at, id))
			} else {
				damaged[string(k)] = err
			}
		}
	})
	c.countAllResults() // after verifyIndex, which forgets the reads if it rebuilds the index
	if had > c.results {
		c.damaged(&DamagedError{"list of results", fmt.Sprintf("it has %d records, expected %d", c.results, had)})
	}
	for key, err := range damaged {
		c.damaged(err)
		c.deleteResult([]byte(key))
	}
}

// Successful delivery of a plain message writes no jobResult, so an issued ID with neither a message nor a jobResult
// is inferred to have been delivered. The inference is valid from state.tracedFrom onward, which advances whenever a
// message or result is discarded without a record.

func inferJob(tx kv.Tx, id ID) (Job, error) {
	st, _ := decodeState(id.Node, tx.Bucket(bucketReceivers).Get([]byte(id.Node)))
	if st.tracedFrom == 0 || id.Seq < st.tracedFrom || id.Seq >= st.next || isUnused(tx, id) {
		return Job{}, ErrNotFound
	}
	if !protocol.IsGroup(id.Node) && id.Seq > st.acked { // never acknowledged, so it was lost to damage
		return Job{}, ErrNotFound
	}
	return Job{ID: id, MaybeHandled: true, State: JobDone}, nil
}

// traceSeq tracks the sequence numbers that are not issued as IDs, because their messages have separate job IDs. The
// queue bucket's Sequence holds the start of the current range of such numbers, or 0. The next plain message closes
// that range, which is then stored as a jobResult with fateUnused.
func (c *change) traceSeq(queue kv.Bucket, seqID ID, isID bool) {
	switch first := queue.Sequence(); {
	case first == 0 && !isID:
		queue.SetSequence(seqID.Seq)
	case first != 0 && isID:
		queue.SetSequence(0)
		c.storeResult(ID{seqID.Node, seqID.Seq - 1}, jobResult{fate: fateUnused, detail: first})
	}
}

func isUnused(tx kv.Tx, seqID ID) bool {
	if queue := queueOf(tx, seqID.Node); queue.Sequence() != 0 && seqID.Seq >= queue.Sequence() {
		return true
	}
	for k, v := range tx.Bucket(bucketResults).Pairs(idKey(seqID)) {
		last, _ := parseIDKey(k)
		e, _ := decodeJobResult(last, v)
		return last.Node == seqID.Node && e.fate == fateUnused && e.firstUnused() <= seqID.Seq
	}
	return false
}

// loseTrace advances state.tracedFrom past a message that leaves no record, so that it is not mistaken for a
// delivered one.
func (c *change) loseTrace(id ID) {
	c.ended = append(c.ended, id)
	if st := c.state(id.Node); st != nil && id.Seq < st.next {
		st.tracedFrom = max(st.tracedFrom, id.Seq+1)
	}
}

// restartTraces advances state.tracedFrom for a queue from which messages may have disappeared without a record,
// through damage or under an older release.
func (c *change) restartTraces(node string) {
	st := c.state(node)
	var first, next uint64 // bounds of the last range of consecutive messages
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

package outbox

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// This file keeps the records of finished jobs within Config.MaxResultBytes. It tracks which results have been read,
// and evicts only those and the records without a result. It limits the unread ones by refusing more.

// readMark is the value in bucketResultTimes of a result that has been read. Other entries have no value. A mark in the
// result itself would mean rewriting its body.
var readMark = []byte{1}

// isUnread reports whether an entry of bucketResults contains a handler's result that has not been read.
func isUnread(tx kv.Tx, key, value []byte) bool {
	return hasOutput(value) && len(tx.Bucket(bucketResultTimes).Get(resultTimeKey(key, value))) == 0
}

func resultTimeKey(key, value []byte) []byte {
	return slices.Concat(value[store.HeaderSize:store.HeaderSize+8], key)
}

// readGrace is how long a result normally stays protected after a read, so that its reader can repeat a failed call.
const readGrace = 10 * time.Second

type resultRead struct {
	id   ID
	time time.Time
}

// noteRead records that a caller has the result of j, if there is one. A later commit saves that, so a read does not
// wait for the disk. If the commit fails or never happens, the result merely stays unread.
func (o *Outbox) noteRead(j *Job) {
	if j.Result == nil {
		return
	}
	o.mu.Lock()
	o.reads = append(o.reads, resultRead{j.ID, time.Now()})
	o.mu.Unlock()
	o.commitReads(2 * commitOps)
}

// commitReads starts a commit if at least n reads are unsaved.
func (o *Outbox) commitReads(n int) {
	o.mu.Lock()
	isDue := len(o.reads) >= n && len(o.ops) == 0
	o.mu.Unlock()
	if isDue {
		_ = o.submit(&op{apply: func(*change) error { return nil }}) // Close saves the reads itself
	}
}

func (c *change) saveReads() {
	reads := c.o.takeReads()
	if c.inPlace { // a full disk has no space for the marks
		return
	}
	for _, r := range reads {
		key := idKey(r.id)
		if value := c.tx.Bucket(bucketResults).Get(key); isUnread(c.tx, key, value) {
			c.countResult(key, value, -1)
			c.tx.Bucket(bucketResultTimes).Put(resultTimeKey(key, value), readMark)
			c.countResult(key, value, 1)
		}
	}
}

// takeReads removes and returns the reads that the next commit must save. It shortens readGrace if there are many
// reads, during a drain, or if new jobs could soon be refused.
func (o *Outbox) takeReads() []resultRead {
	o.mu.Lock()
	defer o.mu.Unlock()
	isUrgent := o.closed || o.drains.Load() > 0 || o.unreadSize > o.cfg.MaxResultBytes/2
	n := max(len(o.reads)-commitOps, 0)
	for n < len(o.reads) && (isUrgent || time.Since(o.reads[n].time) >= readGrace) {
		n++
	}
	due := o.reads[:n]
	o.reads = o.reads[n:]
	return due
}

// admitResult returns a *FullError if the unread results of node have used up its share. It ignores the size of the
// next result, which Put cannot know, so that Put refuses jobs whenever their results would have to wait.
func (c *change) admitResult(node string) error {
	err := checkShare(fullOfResults, c.share(unreadShare, node), 1, c.unreadSize, c.o.cfg.MaxResultBytes)
	if full, ok := errors.AsType[*FullError](err); ok {
		full.unread = c.findUnread()
	}
	return err
}

// admitResultOf applies admitResult to the result of a handled message, unless the message has been removed. After an
// error, the message stays queued and its receiver keeps the result, as on a full disk.
//
// A caller that waits for this job may read no other result first, so an awaited result can exceed the share. It can
// also exceed the limit slightly, since the last ordinary result may have done so.
func (c *change) admitResultOf(seqID ID) error {
	o, err := c.o, c.admitResult(seqID.Node)
	if err == nil {
		return nil
	}
	s := queued(c.tx, seqID)
	if s.value == nil || o.isAwaited(s.jobID()) && c.unreadSize-o.cfg.MaxResultBytes < 2*int64(o.cfg.MaxMessage) {
		return nil
	}
	if q := o.queues[seqID.Node]; q != nil && time.Since(q.warnedOfResults) > time.Hour {
		q.warnedOfResults = time.Now()
		c.log(o.log.Warn, "a result cannot be recorded, and blocks later messages", slog.String("id", s.jobID().String()), slog.Any("err", err))
	}
	return err
}

// findUnread returns a job of the receiver with the most unread results, or a zero ID if there are none. It continues
// from its previous answer, so that repeated refusals do not scan the results that have been read.
func (c *change) findUnread() ID {
	first := ID{Node: c.largestShare(unreadShare)}
	for _, from := range []ID{c.o.lastUnread, first} {
		for k, v := range c.tx.Bucket(bucketResults).Pairs(idKey(from)) {
			id, _ := parseIDKey(k)
			if id.Node != first.Node {
				break
			}
			if isUnread(c.tx, k, v) {
				c.o.lastUnread = id
				return id
			}
		}
	}
	return ID{}
}

// evictResults makes space for a record of the given size. It leaves a tenth of the limit to the evictable records, so
// that the latest jobs can be looked up however many results are unread.
func (c *change) evictResults(size int64) {
	limit := c.o.cfg.MaxResultBytes
	for c.resultsSize+size > limit && c.resultsSize-c.unreadSize > limit/10 {
		oldest := c.nextToEvict(c.largestShare(evictableShare))
		if oldest == nil {
			return
		}
		c.forgetResult(oldest)
	}
}

// evictionCursors holds, for each receiver, the time of its latest evicted record, so that an eviction does not scan the
// unread results before it again. Those may be read later, so the cursors are reset every minute.
type evictionCursors struct {
	last  map[string]instant
	since time.Time
}

// nextToEvict returns the key in bucketResultTimes of an old, evictable record of node, or nil if there is none.
func (c *change) nextToEvict(node string) []byte {
	cursors := &c.o.evicted
	if time.Since(cursors.since) > time.Minute {
		*cursors = evictionCursors{make(map[string]instant), time.Now()}
	}
	for _, from := range []instant{cursors.last[node], 0} {
		for k := range c.tx.Bucket(bucketResultTimes).Pairs(store.SeqKey(uint64(from))) {
			key := keyOfTimeKey(k)
			if string(nodeOfKey(key)) == node && !isUnread(c.tx, key, c.tx.Bucket(bucketResults).Get(key)) {
				cursors.last[node], _, _ = parseTimeKey(k)
				return k
			}
		}
	}
	return nil
}

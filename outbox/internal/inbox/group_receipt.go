package inbox

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A receipt records that this member has handled a group message, and is kept until the sender acknowledges it. A
// sender that restarts loses its pending acknowledgments, so the number of receipts is limited. At the limit, the
// sender with the most receipts loses its oldest ones.
const (
	receiptBucket = "\x00receipts" // receiptKey → time; no application bucket can have this name
	receiptCount  = "\x00"         // key of the number of receipts
)

// These constants limit the jobs that have released their slots before their receipts are on disk. A crash repeats
// those jobs. Further jobs keep their slots until their receipts are written.
const (
	maxUnsyncedJobs  = 256
	maxUnsyncedBytes = 16 << 20
)

// maxDelayedJob is the size in bytes of the largest job whose receipt may wait for others. Until the sender has the
// receipt, it may have to rewrite the job with each commit that changes a neighboring record.
const maxDelayedJob = 64 << 10

// commitReceipt commits the handler's writes together with the job's receipt, and then finishes the run. It releases the
// job's slot before that if the sender allows it and the disk is keeping up.
func (j *job) commitReceipt() {
	weight := int64(max(len(j.Item.Body)+len(j.tx.result), maxUnsyncedBytes/maxUnsyncedJobs))
	unsynced := j.unsynced.Add(weight)
	slot := wiring.JobSlotOf(j.call)
	freeEarly := slot != nil && unsynced <= maxUnsyncedBytes && !j.diskFails.Load()
	canWait := freeEarly && j.output == nil && len(j.Item.Body) <= maxDelayedJob
	j.tx.submit(canWait, j.writeReceipt, func(err error, replies *flush.Batch) {
		j.unsynced.Add(-weight)
		j.diskFails.Store(err != nil)
		if err != nil {
			j.finishRun(j.run, notStored(err), replies)
			return
		}
		j.count(&j.stats.Handled, 1)
		j.finishRun(j.run, resultHandled, replies)
	})
	if freeEarly {
		slot.Free() // not before submit, or the next job's transaction could delay this receipt
	}
}

func receiptKey(from string, id [16]byte) string { return watermarkKey(from, id) }

// receiptIndex holds the keys of the committed receipts, so that a job needs no read from the file.
type receiptIndex struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (x *receiptIndex) load(tx *bbolt.Tx) {
	x.keys = make(map[string]bool)
	for k := range store.Pairs(bucketOf(tx, receiptBucket), nil) {
		x.keys[string(k)] = true
	}
}

// update applies the writes of a commit.
func (x *receiptIndex) update(l *layer) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for key, value := range l.buckets[receiptBucket] {
		if value == nil {
			delete(x.keys, key)
		} else {
			x.keys[key] = true
		}
	}
}

// has reports whether a receipt exists after the given uncommitted writes.
func (x *receiptIndex) has(key string, writes ...*layer) bool {
	for _, l := range slices.Backward(writes) {
		if value, written := l.buckets[receiptBucket][key]; written {
			return value != nil
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.keys[key]
}

// writeReceipt also writes the job's output, and deletes the receipts and outputs that the job acknowledges.
func (j *job) writeReceipt(tx *Tx) error {
	m, top := j.groupMember, tx.top()
	count, _ := binary.Varint(tx.Get(receiptBucket, []byte(receiptCount)))
	mayDeleteOutputs := len(j.Acks) > 0 && tx.Get(outputBucket, []byte(outputTotal)) != nil
	for _, id := range j.Acks {
		key := receiptKey(j.attempt.from, id)
		if !m.receipts.has(key, tx.layers...) {
			continue
		}
		top.put(receiptBucket, key, nil)
		count--
		if mayDeleteOutputs {
			deleteOutput(tx, outputKey(key, 0))
		}
	}
	if count >= int64(m.cfg.maxStreams) {
		count = m.evictReceipts(tx)
	}
	top.put(receiptBucket, j.key, binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano())))
	top.put(receiptBucket, receiptCount, binary.AppendVarint(nil, count+1))
	m.writeOutput(tx, j.key, j.output)
	return nil
}

// evictReceipts reduces the receipts to 15/16 of their limit, and returns the number that remain.
func (m *groupMember) evictReceipts(tx *Tx) int64 {
	times := make(map[string]string)
	for k, v := range tx.Range(receiptBucket, nil) {
		times[string(k)] = string(v)
	}
	delete(times, receiptCount)
	keys := slices.SortedFunc(maps.Keys(times), func(a, b string) int { return strings.Compare(times[b], times[a]) })
	rank, held := make(map[string]int), make(map[string]int) // a sender's newest receipt has rank 0
	for _, key := range keys {
		sender, _, _ := strings.Cut(key, "\x00")
		rank[key] = held[sender]
		held[sender]++
	}
	slices.SortStableFunc(keys, func(a, b string) int { return rank[a] - rank[b] })
	keep := min(len(keys), m.cfg.maxStreams*15/16)
	m.attempts.Lock()
	defer m.attempts.Unlock()
	for _, key := range keys[keep:] {
		sender, _, _ := strings.Cut(key, "\x00")
		m.noteEvictionLocked(sender)
		tx.top().put(receiptBucket, key, nil)
		m.count(&m.stats.Forgotten, 1)
	}
	return int64(keep)
}

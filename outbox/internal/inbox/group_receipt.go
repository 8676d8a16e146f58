package inbox

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/wiring"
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

// commitReceipt releases the job's slot before the commit finishes if the sender allows that and the disk is keeping
// up.
func (m *groupMember) commitReceipt(r *run, tx *deferredTx, j *codec.OutboxJob, out *codec.OutboxOutput) error {
	weight := int64(max(len(j.Item.Body)+len(tx.result), maxUnsyncedBytes/maxUnsyncedJobs))
	unsynced := m.unsynced.Add(weight)
	defer m.unsynced.Add(-weight)
	slot := wiring.JobSlotOf(r.ctx)
	freeEarly := slot != nil && unsynced <= maxUnsyncedBytes && !m.diskFails.Load()
	receipt, err := tx.submit(freeEarly && out == nil, func(tx *Tx) error {
		m.writeReceipt(tx, r.job.from, j)
		m.writeOutput(tx, r.key, out)
		return nil
	})
	if err != nil {
		return err
	}
	if freeEarly {
		slot.Free() // not before submit, or the next job's transaction could delay this receipt
	}
	<-receipt.Done
	m.diskFails.Store(receipt.Err != nil)
	return receipt.Err
}

func receiptKey(from string, id [16]byte) string { return watermarkKey(from, id) }

func (m *groupMember) hasReceipt(from string, id [16]byte) (bool, error) {
	value, err := readCommitted(m.store, receiptBucket, []byte(receiptKey(from, id)))
	return value != nil, err
}

func (m *groupMember) writeReceipt(tx *Tx, from string, j *codec.OutboxJob) {
	top := tx.top()
	count, _ := binary.Varint(tx.Get(receiptBucket, []byte(receiptCount)))
	for _, id := range j.Acks {
		if key := receiptKey(from, id); tx.Get(receiptBucket, []byte(key)) != nil {
			top.put(receiptBucket, key, nil)
			deleteOutput(tx, outputKey(key, 0))
			count--
		}
	}
	if count >= int64(m.cfg.maxStreams) {
		count = m.evictReceipts(tx)
	}
	top.put(receiptBucket, receiptKey(from, j.ID), binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano())))
	top.put(receiptBucket, receiptCount, binary.AppendVarint(nil, count+1))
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

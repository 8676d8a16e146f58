package inbox

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// An output is a handler's result as stored on the receiver. It is committed with the watermark or receipt of its
// message, and is kept until the sender acknowledges it. A handled message therefore keeps its result if either side
// crashes.
const (
	outputBucket = "\x00outputs" // outputKey → header:5 time:8 missing:1 body; no application bucket can have this name
	outputTotal  = "\x00"        // key of the total cost of all outputs

	outputHeader = store.HeaderSize + 8 + 1

	// maxOutputBytes limits the outputs that are never acknowledged, such as those of removed messages.
	maxOutputBytes = 256 << 20

	// maxUnstoredBytes limits the outputs that are kept in memory while the disk is full.
	maxUnstoredBytes = 32 << 20

	// outputOverhead is what each output adds to a reply.
	outputOverhead = 13
)

// outputKey returns the key of an output. key and seq are either a watermarkKey and a sequence number, or a
// receiptKey and 0.
func outputKey(key string, seq uint64) string { return key + string(store.SeqKey(seq)) }

// outputCost returns the bytes that an output counts toward maxOutputBytes. The 1 KiB minimum also limits the number of
// outputs.
func outputCost(value []byte) int64 { return max(store.Cost(len(value)), 1<<10) }

func (b *Inbox) decodeOutput(key string, seq uint64, value []byte) *wirefmt.OutboxOutput {
	if value == nil {
		return nil
	}
	content, err := store.VerifyChecksum("its result at "+b.name, "output "+outputKey(key, seq), value, outputHeader-store.HeaderSize)
	if err != nil {
		b.damaged(err)
		return &wirefmt.OutboxOutput{Seq: seq, Missing: true, Body: []byte(err.Error())}
	}
	return &wirefmt.OutboxOutput{Seq: seq, Missing: content[8] != 0, Body: value[outputHeader:]}
}

// outputFor converts a handler's result into the output for the sender, or returns nil if the sender requested none.
// wanted is OutboxItem.MaxOutput.
func (b *Inbox) outputFor(seq uint64, wanted uint32, result []byte) *wirefmt.OutboxOutput {
	switch {
	case wanted == 0:
		return nil
	case result == nil:
		why := "its handler at " + b.name + " returned no result: the reply was too large or malformed (see that node's log), or the listener only prints messages"
		return &wirefmt.OutboxOutput{Seq: seq, Missing: true, Body: []byte(why)}
	}
	return limitOutput(&wirefmt.OutboxOutput{Seq: seq, Body: result}, min(int64(wanted), b.maxAnswer()-delivery.AnswerOverhead))
}

func limitOutput(out *wirefmt.OutboxOutput, limit int64) *wirefmt.OutboxOutput {
	if out == nil || out.Missing || int64(len(out.Body)) <= limit {
		return out
	}
	why := fmt.Appendf(nil, "its result was %d bytes, the limit is %d; store large results elsewhere and return their location", len(out.Body), limit)
	return &wirefmt.OutboxOutput{Seq: out.Seq, Missing: true, Body: why}
}

func (b *Inbox) maxAnswer() int64 {
	return int64(cmp.Or(uint32(b.mailbox.MaxReserved()), wirefmt.MaxBody))
}

func (b *Inbox) writeOutput(tx *Tx, key string, out *wirefmt.OutboxOutput) {
	if out == nil {
		return
	}
	value := append(store.Append64(make([]byte, store.HeaderSize), uint64(time.Now().UnixNano())), store.BitIf(out.Missing, 1))
	value = store.AddChecksum("output "+outputKey(key, out.Seq), append(value, out.Body...))
	if total := addToOutputs(tx, outputCost(value)); total > b.cfg.maxOutputBytes {
		b.evictOutputs(tx, total-b.cfg.maxOutputBytes*3/4)
	}
	deleteOutput(tx, outputKey(key, out.Seq)) // a message is handled again if its watermark was evicted
	tx.top().put(outputBucket, outputKey(key, out.Seq), value)
}

func deleteOutput(tx *Tx, key string) {
	if value := tx.Get(outputBucket, []byte(key)); value != nil {
		tx.top().put(outputBucket, key, nil)
		addToOutputs(tx, -outputCost(value))
	}
}

func addToOutputs(tx *Tx, size int64) (total int64) {
	total, _ = binary.Varint(tx.Get(outputBucket, []byte(outputTotal)))
	tx.top().put(outputBucket, outputTotal, binary.AppendVarint(nil, total+size))
	return total + size
}

// evictOutputs frees size bytes by deleting the oldest outputs of the senders that have the most.
func (b *Inbox) evictOutputs(tx *Tx, size int64) {
	type candidate struct {
		key   string
		time  uint64
		cost  int64
		newer int64 // total cost of the same sender's later outputs
	}
	var all []candidate
	for k, v := range tx.Range(outputBucket, nil) {
		if string(k) != outputTotal && len(v) >= outputHeader {
			all = append(all, candidate{key: string(k), time: binary.BigEndian.Uint64(v[store.HeaderSize:]), cost: outputCost(v)})
		}
	}
	slices.SortFunc(all, func(x, y candidate) int { return cmp.Or(cmp.Compare(y.time, x.time), cmp.Compare(y.key, x.key)) })
	held := make(map[string]int64)
	for i, c := range all {
		sender, _, _ := strings.Cut(c.key, "\x00")
		all[i].newer = held[sender]
		held[sender] += c.cost
	}
	slices.SortStableFunc(all, func(x, y candidate) int { return cmp.Compare(x.newer, y.newer) })
	for _, c := range slices.Backward(all) {
		if size <= 0 {
			break
		}
		size -= c.cost
		deleteOutput(tx, c.key)
		b.count(&b.stats.Forgotten, 1)
	}
}

// layerWithUnstored returns the layer for a new commit. It includes the outputs that are held in memory, so that the
// commit retries them.
func (b *Inbox) layerWithUnstored() *layer {
	l := newLayer()
	if len(b.unstored) > 0 {
		l.buckets[outputBucket] = maps.Clone(b.unstored)
	}
	return l
}

// commitOrHold commits l. On a full disk, it holds the outputs in memory and commits the rest, because watermarks and
// receipts need almost no space and keep handlers from running again.
func (b *Inbox) commitOrHold(l *layer) error {
	var held map[string][]byte
	err := b.commit(l)
	if errors.Is(err, store.ErrDiskFull) && len(l.buckets[outputBucket]) > 0 {
		held = l.buckets[outputBucket]
		delete(l.buckets, outputBucket)
		err = b.commit(l)
	}
	if err != nil && !errors.Is(err, store.ErrUncertain) {
		return err
	}
	b.unstored = b.trimUnstored(held)
	return err
}

// trimUnstored drops the largest held outputs until the rest fit in maxUnstoredBytes. Replies in progress have their
// own copies.
func (b *Inbox) trimUnstored(held map[string][]byte) map[string][]byte {
	var size int64
	for key, value := range held {
		size += store.Cost(len(key) + len(value))
	}
	if size <= maxUnstoredBytes {
		return held
	}
	b.quiet.Error("dropped results that were waiting for their senders, because the disk is full; free some disk space", slog.Int64("bytes", size-maxUnstoredBytes))
	total, _ := binary.Varint(held[outputTotal])
	largestFirst := func(x, y string) int { return cmp.Compare(len(held[y]), len(held[x])) }
	for _, key := range slices.SortedFunc(maps.Keys(held), largestFirst) {
		value := held[key]
		if key == outputTotal || value == nil {
			continue
		}
		held[key] = nil
		total -= outputCost(value)
		size -= store.Cost(len(key)+len(value)) - store.Cost(len(key))
		if size <= maxUnstoredBytes {
			held[outputTotal] = binary.AppendVarint(nil, total)
			return held
		}
	}
	return nil // even the pending deletions exceed the limit
}

func (g *sharedCommit) gatherOutputs(j *op, key string, last uint64) error {
	j.outputBytes = 0
	if j.batch.ReplyKiB == 0 {
		return nil
	}
	j.maxReply = min(int64(j.batch.ReplyKiB)<<10, g.inbox.maxAnswer())
	tx := &Tx{base: g.base, layers: []*layer{g.layer}}
	for k, value := range tx.Range(outputBucket, []byte(key)) {
		seq := binary.BigEndian.Uint64(k[len(k)-8:])
		if seq <= j.batch.Acked {
			deleteOutput(tx, string(k))
		} else if seq <= last {
			j.addOutput(g.inbox.decodeOutput(key, seq, value))
		}
	}
	return tx.err
}

func (j *op) addOutput(out *wirefmt.OutboxOutput) {
	if out != nil && j.maxReply > 0 {
		out = limitOutput(out, j.maxReply-delivery.AnswerOverhead) // a node may have restarted with a lower limit
		j.reply.Outputs = append(j.reply.Outputs, *out)
		j.outputBytes += int64(len(out.Body)) + outputOverhead
	}
}

// hasFullReply reports whether the sender must fetch the outputs before more messages are handled.
func (j *op) hasFullReply() bool { return j.outputBytes > j.maxReply/2 }

// encodeReply encodes the reply of j. If the outputs make the reply too large, fewer messages are acknowledged. The
// sender then resends the rest as duplicates, and receives their outputs in the next reply.
func (j *op) encodeReply() ([]byte, error) {
	r := &j.reply
	for {
		body, err := r.Append(nil)
		if err != nil || len(r.Outputs) == 0 || int64(len(body)) <= j.maxReply {
			return body, err
		}
		last := r.Outputs[len(r.Outputs)-1].Seq
		if last == r.Last && r.Verdict == wirefmt.OutboxTaken {
			last--
			r.Outputs = r.Outputs[:len(r.Outputs)-1]
		}
		skipped := slices.DeleteFunc(slices.Clone(r.Skipped), func(s wirefmt.OutboxRange) bool { return s.To > last })
		*r = wirefmt.OutboxReply{Inbox: r.Inbox, Most: r.Most, Last: last, Skipped: skipped, Outputs: r.Outputs}
	}
}

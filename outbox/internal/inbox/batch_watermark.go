package inbox

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A watermark is the deduplication state of a stream, which is the sequence of messages from one outbox to this node.
// It records the sequence number up to which the messages are settled, that is, handled or skipped. It is committed
// in the same transaction as the handler's writes.
type watermark struct {
	last    uint64                // all items up to this one are settled
	at      uint64                // sequence number of the last item that was handled, or 0
	check   uint32                // checksum of the item numbered at; see wirefmt.OutboxCheck
	skipped []wirefmt.OutboxRange // skipped ranges that the sender has not acknowledged, plus up to KeptSkips that it has
	used    time.Time             // system time of the last write; zero in older files
	trimmed bool                  // trim has dropped ranges from skipped
}

const watermarkSize = 8 + 8 + 4

// isConsistentWith reports whether b agrees with the watermark. If b contains the sequence number of the last handled
// message, the checksums must match. A mismatch means that the sender was restored from a backup and has reused the
// number.
//
// A restore is also detected if b.Acked precedes skipped ranges that have been trimmed. A reply would wrongly report
// the messages in those ranges as handled.
func (m *watermark) isConsistentWith(b *wirefmt.OutboxBatch) bool {
	if m.trimmed && m.skipsUpTo(b.Acked) == 0 {
		return false
	}
	seq := b.First
	for i := range b.Items {
		it := &b.Items[i]
		if it.Skip == 0 && seq == m.at {
			return wirefmt.OutboxCheck(it) == m.check
		}
		seq += max(it.Skip, 1)
		if seq > m.at {
			break
		}
	}
	return true
}

func (m *watermark) fillReply(r *wirefmt.OutboxReply, acked uint64) {
	r.Last, r.Skipped = m.last, nil
	for _, s := range m.skipped[m.skipsUpTo(acked):] {
		r.Skipped = append(r.Skipped, wirefmt.OutboxRange{From: max(s.From, acked+1), To: s.To})
	}
	if m.at == m.last {
		r.Check = m.check
	}
}

// watermarkKey returns the key of a stream: the sender's name, a zero byte and the stream ID.
func watermarkKey(from string, stream wirefmt.OutboxStream) string {
	return from + "\x00" + string(stream[:])
}

func (m *watermark) encode(key string) []byte {
	b := make([]byte, store.HeaderSize, store.HeaderSize+watermarkSize+16*len(m.skipped)+9)
	b = store.Append64(b, m.last, m.at)
	b = binary.BigEndian.AppendUint32(b, m.check)
	for _, r := range m.skipped {
		b = store.Append64(b, r.From, r.To)
	}
	b = store.Append64(b, uint64(m.used.UnixNano()))
	if m.trimmed {
		b = append(b, 1)
	}
	return store.AddChecksum("mark "+key, b)
}

// decodeWatermark decodes a stored watermark. Its error is a *store.DamagedError.
func decodeWatermark(key string, value []byte) (m watermark, err error) {
	sender := key[:max(len(key)-17, 0)]
	b, err := store.VerifyChecksum("mark of "+delivery.DisplayName(sender), "mark "+key, value, watermarkSize)
	if err != nil {
		return watermark{last: math.MaxUint64}, err
	}
	m.last, m.at, m.check = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint32(b[16:])
	for b = b[watermarkSize:]; len(b) >= 16; b = b[16:] {
		m.skipped = append(m.skipped, wirefmt.OutboxRange{From: binary.BigEndian.Uint64(b), To: binary.BigEndian.Uint64(b[8:])})
	}
	if len(b) >= 8 {
		m.used, m.trimmed = time.Unix(0, int64(binary.BigEndian.Uint64(b))), len(b) > 8
	}
	return m, nil
}

// KeptSkips is how many skipped ranges a watermark keeps after their sender has acknowledged them. A sender that is
// restored from a backup asks about them again, and dead-letters their messages. If the backup predates the kept
// ranges, the sender starts a new stream instead; see isConsistentWith.
const KeptSkips = 32

func (m *watermark) skipsUpTo(acked uint64) (n int) {
	for n < len(m.skipped) && m.skipped[n].To <= acked {
		n++
	}
	return n
}

func (m *watermark) trim(acked uint64) {
	if n := m.skipsUpTo(acked) - KeptSkips; n > 0 {
		m.skipped, m.trimmed = m.skipped[n:], true
	}
}

// skip settles the items up to last without handling them.
func (m *watermark) skip(last uint64) {
	first := m.last + 1
	if n := len(m.skipped); n > 0 && m.skipped[n-1].To == m.last {
		m.skipped[n-1].To = last
	} else {
		m.skipped = append(m.skipped, wirefmt.OutboxRange{From: first, To: last})
	}
	m.last = last
}

// watermark reads the watermark of a stream. If it returns an error and found is true, the watermark is damaged.
func (g *sharedCommit) watermark(key string) (m watermark, found bool, err error) {
	tx := &Tx{base: g.base, layers: []*layer{g.layer}}
	v := tx.Get(watermarkBucket, []byte(key))
	if v == nil {
		return watermark{}, false, tx.err
	}
	m, err = decodeWatermark(key, v)
	return m, true, err
}

// claimSlot finds capacity for a new stream of a sender, and returns the streams to evict for it. A sender that has
// reached maxSenderStreams loses its own oldest stream, so it cannot displace other senders. An outbox has one stream
// per receiver, so the oldest stream most likely belongs to an outbox that no longer exists.
func (g *sharedCommit) claimSlot(from string) (oldest []stream, err error) {
	own, err := g.listStreams(from + "\x00")
	if err != nil {
		return nil, err
	}
	damaged := 0 // always evict damaged watermarks, because the new stream replaces them
	for damaged < len(own) && own[damaged].damaged {
		damaged++
	}
	if more := max(len(own)-maxSenderStreams+1, damaged); more > 0 {
		return own[:more], nil
	}
	if g.full() {
		if err := g.sweep(); err != nil {
			return nil, err
		}
	}
	if g.full() {
		g.inbox.count(&g.inbox.stats.Busy, 1)
		return nil, fmt.Errorf("the limit of %d streams has been reached, and all were used recently", g.inbox.cfg.maxStreams)
	}
	return nil, nil
}

func (g *sharedCommit) full() bool {
	in := g.inbox
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.streams+g.streams >= in.cfg.maxStreams
}

// sweep reads all watermarks, so it runs at most once per sweepInterval.
func (g *sharedCommit) sweep() error {
	in := g.inbox
	if time.Since(in.swept) < sweepInterval {
		return nil
	}
	in.swept = time.Now()
	all, err := g.listStreams("")
	if err != nil {
		return err
	}
	n := 0
	for n < len(all) && n < max(in.cfg.maxStreams/16, 1) && time.Since(all[n].used) > streamRetention {
		n++
	}
	g.forget(all[:n])
	return nil
}

type stream struct {
	key     string
	used    time.Time
	damaged bool
}

// listStreams returns the streams whose key begins with prefix. Streams with damaged watermarks come first, followed
// by the least recently used.
func (g *sharedCommit) listStreams(prefix string) (all []stream, err error) {
	tx := &Tx{base: g.base, layers: []*layer{g.layer}}
	for k, v := range tx.Range(watermarkBucket, []byte(prefix)) {
		m, err := decodeWatermark(string(k), v)
		all = append(all, stream{string(k), m.used, err != nil})
	}
	slices.SortFunc(all, func(a, b stream) int {
		return cmp.Or(cmp.Compare(store.BitIf(b.damaged, 1), store.BitIf(a.damaged, 1)), a.used.Compare(b.used))
	})
	return all, tx.err
}

func (g *sharedCommit) forget(all []stream) {
	for _, s := range all {
		g.layer.put(watermarkBucket, s.key, nil)
	}
	g.streams -= len(all)
	g.tally[&g.inbox.stats.Forgotten] += uint64(len(all))
}

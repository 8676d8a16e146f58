package once

import (
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// These limits apply to the answers that a receiver caches for retries. The oldest answers are evicted first, after
// which a duplicate of their message gets StatusForgotten. A success without a reply needs no cache entry, only a bit
// in the window.
const (
	smallAnswer        = 256       // size limit for text plus body; large answers never evict small ones
	smallKept          = 256 << 10 // bytes of small answers per sender
	largeKept          = 8 << 20   // bytes of large answers per sender
	largeAnswers       = 4096      // number of large answers per sender
	softLimit          = 64 << 20  // soft limit in bytes for all senders together
	keptAboveSoftLimit = 64 << 10  // bytes of each size class per sender while the total exceeds softLimit

	// Thousands of senders can still exceed softLimit. While the total exceeds hardLimit, each sender's limit drops
	// further.
	hardLimit          = 3 * softLimit
	keptAboveHardLimit = 2 << 10

	blockSize  = 16 << 10
	blockBytes = 64 // overhead counted for each block
)

// An Answer is the result of handling a message, as it is reported to the sender.
type Answer struct {
	Status wirefmt.Status
	Text   string
	Body   []byte // the reply to a Request
}

// answers caches the most recent answers for one sender. The lock of the sender's window guards it.
type answers struct {
	small, large answerLog
	totalBytes   *atomic.Int64 // total bytes cached for all senders; nil if this sender was evicted
}

// An answerLog stores encoded records in blocks, oldest first, which leaves the garbage collector few pointers to
// scan.
type answerLog struct {
	blocks       []block
	bytes, count int
}

type block struct {
	records []byte
	count   int
	body    []byte // the body of the block's only record, if it was retained instead of copied
}

func (b *block) size() int { return blockBytes + cap(b.records) + cap(b.body) }

// A record consists of these fields, with their sizes in bytes: sequence number (8), status (1), a flag that is 1 if
// there is a body (1), text length (2), copied body length (4), text, and body.
const recordHeader = 16

// add caches an answer. It retains a large body without copying it, unless lent is set, which means that the caller
// will reuse the body's memory.
func (r *answers) add(seq uint64, a *Answer, lent bool) {
	log, limit := &r.small, smallKept
	if len(a.Text)+len(a.Body) > smallAnswer {
		log, limit = &r.large, largeKept
	}
	text, body, kept := a.Text[:min(len(a.Text), wirefmt.MaxText)], a.Body, []byte(nil)
	if !lent && len(body) > blockSize/8 {
		body, kept = nil, body
	}
	size, b := recordHeader+len(text)+len(body), log.last()
	if b == nil || kept != nil || b.body != nil || size > cap(b.records)-len(b.records) {
		b = r.extend(log, limit, size, kept)
		if b == nil {
			// The answer cannot be cached, so a duplicate will get StatusForgotten.
			return
		}
	}
	record := b.records[len(b.records):][:size]
	binary.BigEndian.PutUint64(record, seq)
	record[8], record[9] = byte(a.Status), 0
	if a.Body != nil {
		record[9] = 1
	}
	binary.BigEndian.PutUint16(record[10:], uint16(len(text)))
	binary.BigEndian.PutUint32(record[12:], uint32(len(body)))
	copy(record[recordHeader+copy(record[recordHeader:], text):], body)
	b.records = b.records[:len(b.records)+size]
	b.count++
	log.count++
}

func (l *answerLog) last() *block {
	if len(l.blocks) == 0 {
		return nil
	}
	return &l.blocks[len(l.blocks)-1]
}

// extend adds a block for a record of the given size, evicting old blocks and reusing their memory if possible. It
// returns nil if the record cannot be cached.
func (r *answers) extend(l *answerLog, limit, size int, body []byte) *block {
	if r.totalBytes == nil {
		// The sender was evicted while the handler ran.
		return nil
	}
	if total := r.totalBytes.Load(); total > hardLimit {
		limit = keptAboveHardLimit
	} else if total > softLimit {
		limit = keptAboveSoftLimit
	}
	defer func(before int) { r.totalBytes.Add(int64(l.bytes - before)) }(l.bytes)
	if last := l.last(); last != nil && body == nil && size <= blockSize/8 {
		size = max(size, min(2*len(last.records), blockSize, limit/2)) // grow gradually, so that a sender with few calls uses little memory
	}
	b, need := block{body: body}, blockBytes+size+cap(body)
	if need <= limit { // evict other answers to make space only if this one can fit
		limit -= need
	} else {
		need = 0
	}
	for l.bytes > limit || l == &r.large && l.count >= largeAnswers {
		old := &l.blocks[0]
		if cap(old.records) == size {
			b.records = old.records[:0]
		}
		l.bytes, l.count = l.bytes-old.size(), l.count-old.count
		*old, l.blocks = block{}, l.blocks[1:]
	}
	if need == 0 {
		return nil
	}
	if b.records == nil {
		b.records = make([]byte, 0, size)
	} else if size == blockSize {
		clear(b.records[:size]) // loads the block into the CPU cache in one pass, instead of record by record under the lock
	}
	l.blocks, l.bytes = append(l.blocks, b), l.bytes+need
	return l.last()
}

func (r *answers) get(seq uint64) (Answer, bool) {
	if a, ok := r.small.get(seq); ok {
		return a, true
	}
	return r.large.get(seq)
}

func (l *answerLog) get(seq uint64) (Answer, bool) {
	for _, b := range slices.Backward(l.blocks) {
		for record := b.records; len(record) > 0; {
			body := recordHeader + int(binary.BigEndian.Uint16(record[10:]))
			end := body + int(binary.BigEndian.Uint32(record[12:]))
			if binary.BigEndian.Uint64(record) == seq {
				a := Answer{wirefmt.Status(record[8]), string(record[recordHeader:body]), b.body}
				if a.Body == nil && record[9] != 0 {
					a.Body = slices.Clone(record[body:end]) // the block will be reused
				}
				return a, true
			}
			record = record[end:]
		}
	}
	return Answer{}, false
}

// forget drops all answers, and disables further caching.
func (r *answers) forget() {
	if r.totalBytes != nil {
		r.totalBytes.Add(-int64(r.small.bytes + r.large.bytes))
	}
	*r = answers{}
}

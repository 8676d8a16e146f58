package once

import (
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
)

// Bounds of the answers that a receiver keeps. The oldest are evicted first, and a further copy of
// their message is answered as forgotten. Success without a reply takes only a bit of the window.
const (
	smallAnswer        = 256       // bytes of text and body; large answers never evict small ones
	smallKept          = 256 << 10 // bytes for each sender
	largeKept          = 8 << 20   // bytes for each sender
	largeAnswers       = 4096      // for each sender
	softLimit          = 64 << 20  // bytes for all senders; while they have more,
	keptAboveSoftLimit = 64 << 10  // each keeps this many bytes of each size

	// Thousands of senders exceed softLimit even so. While they have more than hardLimit, each keeps less still.
	hardLimit          = 3 * softLimit
	keptAboveHardLimit = 2 << 10

	blockSize  = 16 << 10
	blockBytes = 64 // counted for a block beside its contents
)

// Answer is the result of a message: what its sender was told, or would have been.
type Answer struct {
	Status codec.Status
	Text   string
	Body   []byte // of a Request
}

// answers are the latest ones of one sender. Its window guards them.
type answers struct {
	small, large answerLog
	totalBytes   *atomic.Int64 // the bytes of all senders; nil: this sender was evicted
}

// answerLog holds records in blocks, oldest first. The garbage collector has little to scan in them.
type answerLog struct {
	blocks       []block
	bytes, count int
}

type block struct {
	records []byte
	count   int
	body    []byte // of its only record, if that was not copied
}

func (b *block) size() int { return blockBytes + cap(b.records) + cap(b.body) }

// A record is number (8), status (1), 1 if there is a body (1), the lengths of text (2) and copied body (4), text, body.
const recordHeader = 16

// add keeps an answer. It copies the body, unless that is large and not lent.
func (r *answers) add(seq uint64, a *Answer, lent bool) {
	log, limit := &r.small, smallKept
	if len(a.Text)+len(a.Body) > smallAnswer {
		log, limit = &r.large, largeKept
	}
	text, body, kept := a.Text[:min(len(a.Text), codec.MaxText)], a.Body, []byte(nil)
	if !lent && len(body) > blockSize/8 {
		body, kept = nil, body
	}
	size, b := recordHeader+len(text)+len(body), log.last()
	if b == nil || kept != nil || b.body != nil || size > cap(b.records)-len(b.records) {
		b = r.extend(log, limit, size, kept)
		if b == nil {
			// A copy of this message will be answered as forgotten.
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

// extend adds a block for a record of that size, in the memory of an evicted one if that suits.
// It returns nil if the record cannot be kept.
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
		size = max(size, min(2*len(last.records), blockSize, limit/2)) // a sender of few calls costs little
	}
	b, need := block{body: body}, blockBytes+size+cap(body)
	if need <= limit { // else the others stay, as far as they may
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
		// The answer alone exceeds the limit.
		return nil
	}
	if b.records == nil {
		b.records = make([]byte, 0, size)
	} else if size == blockSize {
		clear(b.records[:size]) // fetches it into the cache at once, not record by record under the lock
	}
	l.blocks, l.bytes = append(l.blocks, b), l.bytes+need
	return l.last()
}

// get returns the answer to a message.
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
				a := Answer{codec.Status(record[8]), string(record[recordHeader:body]), b.body}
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

// forget drops all answers, and keeps none from now on.
func (r *answers) forget() {
	if r.totalBytes != nil {
		r.totalBytes.Add(-int64(r.small.bytes + r.large.bytes))
	}
	*r = answers{}
}

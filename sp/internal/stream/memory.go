package stream

import (
	"math/bits"
	"sync"
)

// ChunkSize is the unit of all buffering, in bytes. One system call transfers about that much.
const ChunkSize = 64 << 10

// InPlace is the size of the largest message that is read and written through chunks. A larger message is not copied:
// it is written from the caller's memory, and read into a separate buffer.
const InPlace = 16 << 10

type Chunk [ChunkSize]byte

// chunks pools the unused chunks. A connection holds chunks only while data is in transit, so an idle one uses none.
var chunks = sync.Pool{New: func() any { return new(Chunk) }}

func GetChunk() *Chunk { return chunks.Get().(*Chunk) }

func PutChunk(c *Chunk) { chunks.Put(c) }

// A body is the buffer for one large message. Its size class is ChunkSize times a power of two, plus space for
// headers.
type body struct{ b []byte }

const (
	bodyHeaderSpace = 8 << 10
	bodyClasses     = 10
)

var bodies [bodyClasses]sync.Pool

func bodyClass(n int) int { return bits.Len(uint(max(0, n-bodyHeaderSpace-1)) / ChunkSize) }

func bodySize(class int) int { return ChunkSize<<class + bodyHeaderSpace }

// getBody returns a buffer for a message that claims to have n bytes. It returns a pooled buffer of that size if one
// is available, and otherwise one of the smallest class.
func getBody(n int) *body {
	if b, ok := bodies[bodyClass(n)].Get().(*body); ok {
		return b
	}
	if b, ok := bodies[0].Get().(*body); ok {
		return b
	}
	return &body{make([]byte, bodySize(0))}
}

// growBody replaces old with a buffer of the next size class, and copies its contents. n is the message size, and limit
// its maximum.
func growBody(old *body, n, limit int) *body {
	class := min(bodyClass(n), bodyClass(cap(old.b))+1)
	b, ok := bodies[class].Get().(*body)
	if !ok {
		b = &body{make([]byte, max(cap(old.b)+1, min(bodySize(class), limit)))}
	}
	copy(b.b, old.b[:cap(old.b)])
	putBody(old)
	return b
}

func putBody(b *body) {
	b.b = b.b[:cap(b.b)]
	for class := bodyClasses - 1; class >= 0; class-- {
		if cap(b.b) >= bodySize(class) {
			bodies[class].Put(b)
			return
		}
	}
}

package tunnel

import (
	"sync"
	"sync/atomic"
)

const (
	// Large buffers speed up a few concurrent transfers. With many transfers they only waste memory.
	largeBuffer = 128 << 10
	maxLarge    = 16

	plainBuffer = 8 << 10
)

var (
	largeBuffers = sync.Pool{New: func() any { return new([largeBuffer]byte) }}
	plainBuffers = sync.Pool{New: func() any { return new([plainBuffer]byte) }}
	largeInUse   atomic.Int32
)

func takeBuffer() []byte {
	if largeInUse.Add(1) <= maxLarge {
		return largeBuffers.Get().(*[largeBuffer]byte)[:]
	}
	largeInUse.Add(-1)
	return plainBuffers.Get().(*[plainBuffer]byte)[:]
}

func returnBuffer(b []byte) {
	if len(b) == plainBuffer {
		plainBuffers.Put((*[plainBuffer]byte)(b))
		return
	}
	largeBuffers.Put((*[largeBuffer]byte)(b))
	largeInUse.Add(-1)
}

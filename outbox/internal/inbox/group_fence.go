package inbox

import (
	"sync"

	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	maxClosed     = 4096    // closed attempts that a fence lists individually
	attemptBlock  = 1 << 16 // consecutive attempt numbers that share a watermark
	keptBlocks    = 4096
	keptInstances = 1024
)

// A fence stops late jobs from a deposed leader of a shared outbox, by recording the attempts that a query has closed.
// Each leader numbers its attempts consecutively, so older records are reduced to watermarks. Recent records are exact,
// so that cancelling one job does not reject the prefetched jobs before it.
type fence struct {
	mu         sync.Mutex
	closed     map[uint64]bool
	order      []uint64                // keys of closed, oldest first
	watermarks lru.Map[uint64, uint64] // by block: the highest attempt that was evicted from closed
}

type fenceState uint8

const (
	attemptOpen fenceState = iota
	attemptClosed
	attemptStale // covered by a watermark, so the attempt may have been closed
)

type instanceKey struct {
	node     string
	instance uint64
}

// fences is global because jobs are addressed to a node instance, which can outlive both its Inbox and its mailbox.
var fences lru.SyncMap[instanceKey, *fence]

// fenceOf returns the fence of a node instance, and reports whether an earlier Inbox has used it.
func fenceOf(node string, instance uint64) (f *fence, reopened bool) {
	key := instanceKey{node, instance}
	if f, reopened = fences.Get(key, keptInstances); !reopened {
		f = &fence{closed: make(map[uint64]bool)}
		fences.Put(key, f, keptInstances)
	}
	return f, reopened
}

func (f *fence) close(a attemptKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if a.from != protocol.SharedSender || f.closed[a.attempt] {
		return
	}
	f.closed[a.attempt], f.order = true, append(f.order, a.attempt)
	if len(f.order) > maxClosed {
		oldest := f.order[0]
		f.order = f.order[1:]
		delete(f.closed, oldest)
		watermark, _ := f.watermarks.Peek(oldest / attemptBlock)
		f.watermarks.Put(oldest/attemptBlock, max(watermark, oldest), keptBlocks)
	}
}

func (f *fence) state(a attemptKey) fenceState {
	if a.from != protocol.SharedSender {
		return attemptOpen
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed[a.attempt] {
		return attemptClosed
	}
	if watermark, ok := f.watermarks.Peek(a.attempt / attemptBlock); ok && a.attempt <= watermark {
		return attemptStale
	}
	return attemptOpen
}

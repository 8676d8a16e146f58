package unicast

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/lru"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// process is what the Messengers of one process know of each other. A Directory has no
// method to keep such state, and a node may have several Messengers in its life.
var process struct {
	mu        sync.Mutex
	instances lru.Map[instanceKey, *instanceState]
	ranges    uint64 // of call numbers, given out so far

	listening sync.Map // of Directory to the *Messenger that advertises there
	withdrawn sync.Map // the Directories whose last Messenger may still have copies of messages on the way
}

// instanceKey is one run of a node.
type instanceKey struct {
	name     string
	instance uint64
}

// instanceState is shared by the Messengers of one instance.
type instanceState struct {
	numbers  lru.Map[string, *atomic.Uint64] // by receiver; process.mu guards it
	listened atomic.Bool                     // one of them has had a Handler
}

const (
	knownInstances = 1024
	knownReceivers = 8192

	// Each receiver gets a range of call numbers. Ranges lie above the numbers that begin
	// at the clock (Messenger.seq) and below those of pushes.
	firstRange = 1 << 62
	rangeSize  = 1 << 36
)

func stateOf(key instanceKey) *instanceState {
	process.mu.Lock()
	defer process.mu.Unlock()
	s, ok := process.instances.Get(key, knownInstances)
	if !ok {
		s = new(instanceState)
		process.instances.Put(key, s, knownInstances)
	}
	return s
}

// callNumbers returns the counter for calls to node.
//
// A receiver remembers a window of the latest numbers. With one counter for all receivers, calls
// to other nodes would move a call out of that window while it waits for its retry.
// A receiver that was evicted here gets a higher range, so its numbers still only grow.
func (s *instanceState) callNumbers(node string) *atomic.Uint64 {
	process.mu.Lock()
	defer process.mu.Unlock()
	counter, ok := s.numbers.Get(node, knownReceivers)
	if !ok {
		process.ranges++
		counter = new(atomic.Uint64)
		counter.Store(firstRange + (uint64(processStart.UnixNano())+process.ranges*rangeSize)%(once.PushSeq-firstRange))
		s.numbers.Put(node, counter, knownReceivers)
	}
	return counter
}

var processStart = time.Now()

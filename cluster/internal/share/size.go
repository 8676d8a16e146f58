package share

import (
	"time"

	"github.com/parley-mesh/parley/codec"
)

// checkCapacity returns an error if adding more bytes would make the state exceed MaxState. It takes a snapshot only
// if the data merged since the last one could have filled the state.
func (sh *Shared) checkCapacity(more int) error {
	sh.mu.Lock()
	estimate := sh.size
	sh.mu.Unlock()
	if estimate+more <= MaxState {
		return nil
	}
	return checkFits(sh.takeSize() + more)
}

func checkFits(size int) error {
	if size > MaxState {
		return &codec.LimitError{What: "state with this change", Size: size, Limit: MaxState}
	}
	return nil
}

// takeSize takes a snapshot and returns its size. The caller must have entered sh.writers or sh.callers.
func (sh *Shared) takeSize() int {
	sh.mu.Lock()
	estimate := sh.size
	sh.mu.Unlock()
	size := len(sh.state.Snapshot())
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.size = max(size, size+sh.size-estimate) // include anything merged in the meantime
	sh.snapshotSize, sh.sized = size, time.Now()
	return size
}

// sizeTime is the minimum interval between snapshots that are taken only to measure the size.
const sizeTime = 10 * time.Second

func (sh *Shared) refreshSize() {
	sh.mu.Lock()
	age := time.Since(sh.sized)
	mayHaveGrown := sh.size != sh.snapshotSize
	// Recheck large states, so that a size alarm clears if the application shrinks one without notice.
	isLarge := sh.snapshotSize > MaxState/2
	sh.mu.Unlock()
	if sh.traits.Size == nil && (mayHaveGrown && age >= sizeTime || isLarge && age >= 6*sizeTime) {
		sh.callAsync(&sh.isSizing, func() { sh.takeSize() })
	}
}

func (sh *Shared) knownSize() int {
	if sh.traits.Size != nil {
		return sh.traits.Size()
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.snapshotSize
}

package share

import (
	"time"

	"github.com/parley-mesh/parley/codec"
)

// checkCapacity fails if the state and so many more bytes exceed MaxState. It takes a snapshot only when all that was
// merged since the last one could have filled the state.
func (sh *Shared) checkCapacity(more int) error {
	sh.mu.Lock()
	estimate := sh.size
	sh.mu.Unlock()
	if estimate+more <= MaxState {
		return nil
	}
	if size := sh.takeSize(); size+more > MaxState {
		return &codec.LimitError{What: "state with this change", Size: size + more, Limit: MaxState}
	}
	return nil
}

// takeSize returns the size of a new snapshot. The caller is one of sh.writers or sh.callers.
func (sh *Shared) takeSize() int {
	sh.mu.Lock()
	estimate := sh.size
	sh.mu.Unlock()
	size := len(sh.state.Snapshot())
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.size = max(size, size+sh.size-estimate) // with what was merged meanwhile
	sh.snapshotSize, sh.sized = size, time.Now()
	return size
}

// sizeTime is the least time between two snapshots that are taken only for their size.
const sizeTime = 10 * time.Second

// refreshSize keeps knownSize up to date. It does not wait.
func (sh *Shared) refreshSize() {
	sh.mu.Lock()
	age := time.Since(sh.sized)
	mayHaveGrown := sh.size != sh.snapshotSize
	isLarge := sh.snapshotSize > MaxState/2 // an alarm must end also if its owner shrinks it without a word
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

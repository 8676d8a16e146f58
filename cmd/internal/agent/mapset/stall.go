package mapset

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
)

const (
	// stallTimeout is how long a list or watch may wait for a slow client before its snapshot counts toward
	// maxStalledBytes. A short wait costs little, because the snapshot shares memory with the map until the map
	// changes.
	stallTimeout = 5 * time.Second

	// stallOverhead is added to each stalled client's charge. It covers the value being sent and a small map's queue of
	// keys.
	stallOverhead = 2 << 20

	// maxStalledBytes limits the memory of all lists and watches that have waited longer than stallTimeout.
	maxStalledBytes = 128 << 20
)

// AwaitClient calls wait, which blocks until a slow client of List or Watch catches up, and returns wait's error. If
// the wait exceeds stallTimeout and the memory for stalled clients is exhausted, AwaitClient fails with api.CodeBusy.
// The caller must then stop iterating.
func (m *Map) AwaitClient(ctx context.Context, wait func(context.Context) error) error {
	free, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	if err := wait(free); err == nil || free.Err() != context.DeadlineExceeded {
		return err
	}
	// A watch can hold a copy of the map, and a queue of half its size.
	size := stallOverhead + m.set.largestState()*3/2
	if !m.set.stallMemory.Take(size) {
		return fault(api.CodeBusy, "this client has fallen behind on the map %s, and the agent's memory limit for slow clients has been reached; start again, and read faster", m.spec.Name)
	}
	defer m.set.stallMemory.Release(size)
	return wait(ctx)
}

// largestState returns an upper bound on the size of any one map, in bytes.
func (s *Set) largestState() int {
	for _, u := range friend.Of(s.node).Usage() {
		if u.Name == "state_bytes" {
			return int(u.Used)
		}
	}
	return 0
}

package mapset

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	// stallTimeout is how long a list or watch may wait for its client before that costs memory. It shares its view with
	// the map, and is left with a copy of its own only as the map changes.
	stallTimeout = 5 * time.Second

	// stallOverhead covers a watch's value in hand, and its queue of keys for a small map, in bytes.
	stallOverhead = 2 << 20

	// maxStalledBytes bounds the lists and watches of all clients that have waited for longer.
	maxStalledBytes = 128 << 20
)

// AwaitClient runs wait for a loop over List or Watch whose client is behind, and returns its error. It fails with
// api.CodeBusy if the wait lasts, and other stalled clients have filled the memory for them. The loop must end then.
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

// largestState returns a bound on the bytes of each map.
func (s *Set) largestState() int {
	for _, u := range s.node.Usage() {
		if u.Name == "state_bytes" {
			return int(u.Used)
		}
	}
	return 0
}

package tunnel

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

// Nothing reads an End that has ended its direction. If it then goes away, only a write shows that,
// and the program at the other End may never make one.

// awaitEndOrLoss waits for the remaining direction. It returns an error if the receiver goes away first, but not
// while the last bytes of that receiver wait for a slow reader.
func (f *flow) awaitEndOrLoss() error {
	pauses := await.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		select {
		case <-f.done:
			return nil
		case <-time.After(pauses.Next()):
		}
		if err := probe(f.to); err != nil && !f.hasEnded.Load() && !hasPending(f.from) {
			return err
		}
	}
}

// probe makes a write that sends nothing.
func probe(e End) error {
	if wire := e.wire(); wire != nil {
		if _, err := wire.Write(nil); err != nil {
			return e.lost(err)
		}
	}
	return nil
}

func hasPending(e End) bool {
	wire := e.wire()
	return wire != nil && tcp.Undelivered(wire) > 0
}

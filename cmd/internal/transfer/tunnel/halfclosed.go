package tunnel

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

// After an End has half-closed, nothing reads from it. If it then disconnects, only a write reveals that, and the
// program at the other End may never write.

// awaitEndOrLoss waits for the remaining direction to finish, probing the receiver periodically. It returns an error
// if the receiver disconnects, unless the receiver's final bytes are still waiting for a slow reader.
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

// probe detects a lost connection with a zero-length write.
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

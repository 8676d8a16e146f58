package tunnel

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

// This file detects the loss of a half-closed End. Nothing reads from such an End, so only a write can reveal that it
// has disconnected, and the program at the other End may never write.

// awaitEndOrLoss waits for f, the remaining direction, to finish. It probes f.to periodically, and returns an error if
// that End disconnects. It keeps waiting while that End's final bytes are still queued for a slow reader.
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

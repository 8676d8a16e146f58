package spcat

import (
	"context"
	"time"
)

// A socket that sends to all peers drops messages for slow ones. To avoid that, the command throttles itself with these
// limits.
const (
	paceBytes = 256 << 10              // bytes sent between checks of the queues
	paceQueue = 4 << 20                // queued bytes at which a peer counts as slow; half of the queue's limit
	pacePoll  = 2 * time.Millisecond   // between checks of a slow peer
	paceTime  = 500 * time.Millisecond // a queue that does not change for this long is stalled
)

// paced returns a Sender that waits for slow peers, but not for stalled ones.
func (s *socketRun) paced(send func(parts ...[]byte) error) Sender {
	unchecked := 0
	return func(ctx context.Context, body []byte) error {
		unchecked += len(body) + 512
		if unchecked > paceBytes {
			unchecked = 0
			if err := s.awaitSlow(ctx); err != nil {
				return err
			}
		}
		return send(body)
	}
}

func (s *socketRun) awaitSlow(ctx context.Context) error {
	tick := time.NewTicker(pacePoll)
	defer tick.Stop()
	for longest, since := 0, time.Now(); ; {
		queued := 0
		for _, p := range s.sock.Peers() {
			queued = max(queued, p.QueuedBytes)
		}
		if queued != longest {
			longest, since = queued, time.Now()
		}
		if queued < paceQueue || time.Since(since) > paceTime {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

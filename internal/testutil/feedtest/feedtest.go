// Package feedtest sends single jobs on reserved topics, as an outbox or a publisher does with a backlog.
package feedtest

import (
	"context"

	"github.com/parley-mesh/parley/internal/wiring"
)

// Feeder is the internal API of a unicast.Messenger.
type Feeder interface {
	Feed(cfg wiring.FeedConfig) wiring.Feed
}

// Send offers one job to a new Feed, and returns the result of its first attempt. It sets cfg.Pull.
func Send(ctx context.Context, f Feeder, cfg wiring.FeedConfig, body []byte) (reply []byte, member string, err error) {
	return send(ctx, f, cfg, body, false)
}

// SendStored is like Send, but sets cfg.PullStored.
func SendStored(ctx context.Context, f Feeder, cfg wiring.FeedConfig, body []byte) (reply []byte, member string, err error) {
	return send(ctx, f, cfg, body, true)
}

func send(ctx context.Context, f Feeder, cfg wiring.FeedConfig, body []byte, isStored bool) (reply []byte, member string, err error) {
	type result struct {
		reply  []byte
		member string
		err    error
	}
	done := make(chan result, 1)
	pull := func(claim wiring.Claim) {
		reply, err := claim.Send(ctx, cfg.Topic, body, 0)
		done <- result{reply, claim.Member(), err}
	}
	if isStored {
		cfg.PullStored = func(take func() []wiring.Claim) { pull(take()[0]) }
	} else {
		cfg.Pull = pull
	}
	feed := f.Feed(cfg)
	defer feed.Close()
	feed.Offer(1, len(body))
	select {
	case r := <-done:
		return r.reply, r.member, r.err
	case <-ctx.Done():
		return nil, "", context.Cause(ctx)
	}
}

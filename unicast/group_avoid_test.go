package unicast_test

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/feedtest"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// A job goes to a member on its Avoid list when the only other member turns out to be unreachable.
func TestJobStopsAvoidingWhenNoOtherMemberIsReachable(t *testing.T) {
	for name, isStored := range map[string]bool{"sent directly": false, "queued": true} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			front := w.listen(t, "front", nil, unicast.Config{})
			avoided := w.listen(t, "avoided", echo, unicast.Config{})
			if err := avoided.Reserve("$job", func(context.Context, string, []byte) ([]byte, error) { return nil, nil }); err != nil {
				t.Fatal(err)
			}
			if err := w.node("unreachable").Advertise(unicast.ServiceRep, ":1"); err != nil {
				t.Fatal(err)
			}
			cfg := wiring.FeedConfig{Group: "@workers", Topic: "job", Reserved: "$job",
				Members: []string{"avoided", "unreachable"}, Avoid: []string{"avoided"}}
			send := feedtest.Send
			if isStored {
				send = sendStored
			}
			_, member, err := send(within(t), friend.Of(front), cfg, nil)
			if member == "unreachable" { // the caller of a Feed offers a job again if it was not delivered
				_, member, err = send(within(t), friend.Of(front), cfg, nil)
			}
			if err != nil || member != "avoided" {
				t.Errorf("got member %q, %v; want avoided, nil", member, err)
			}
		})
	}
}

type completion func(reply []byte, member string, err error)

func (f completion) Complete(reply []byte, member string, err error, _ *flush.Batch) {
	f(reply, member, err)
}

// sendStored is like feedtest.Send, but uses a Feed of stored jobs and discards the reply.
func sendStored(ctx context.Context, f feedtest.Feeder, cfg wiring.FeedConfig, body []byte) (_ []byte, member string, err error) {
	done := make(chan error, 1)
	cfg.PullStored = func(take func() []wiring.Claim) {
		claim := take()[0]
		member = claim.Member()
		claim.Start(ctx, cfg.Topic, body, completion(func(_ []byte, _ string, err error) { done <- err }), nil)
	}
	feed := f.Feed(cfg)
	defer feed.Close()
	feed.Offer(1, len(body))
	select {
	case err := <-done:
		return nil, member, err
	case <-ctx.Done():
		return nil, "", context.Cause(ctx)
	}
}

package agent

import (
	"context"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// An event stream whose client is disconnected defers its messages and stores them until the client reconnects.
func TestMessageForAnAbsentClientIsNotUndelivered(t *testing.T) {
	t.Parallel()
	a := startAgent(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	defer func() { cancel(); <-done }()
	go func() {
		defer close(done)
		var listenerID string
		for rec := range a.Subscribe(ctx, api.ListenOptions{Topics: []string{"t"}}) {
			if rec.Type == api.ListenerAttached {
				listenerID = rec.ListenerID
			} else if rec.Type == api.ListenerMessage {
				_ = a.Answer(ctx, listenerID, rec.Seq, api.Answer{Verdict: api.Deferred})
			}
		}
	}()
	publish := func(to api.SendOptions) api.Published {
		to.Topic = "t"
		r, err := a.Deliver(ctx, api.Delivery{Kind: api.KindPublish, SendOptions: to})
		if err != nil {
			t.Fatal(err)
		}
		return r.Published
	}
	testwait.For(t, "the subscription counts", func() bool { return publish(api.SendOptions{}).Nodes == 1 })

	p := publish(api.SendOptions{Acked: true})
	if f := p.Failed["agent"]; p.Nodes != 1 || f.Outcome != api.Unknown || !strings.Contains(f.Error, "disconnected") {
		t.Errorf("acked: got %+v, want 1 node with an unknown outcome", p)
	}
}

package sp_test

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/sp"
)

func TestMessagesReportSenderNode(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir, cfg := newDirectory("a"), quiet(sp.Config{})
		dir.set("b", "x/rep", newReplier(t, echo, cfg).URL())
		x := sp.Exchange{Body: []byte("x")}
		if err := made(sp.FollowRequester(dir, "x", cfg))(t).Do(t.Context(), &x); x.Node != "b" || x.Remote == nil {
			t.Errorf("got %+v, %v, want Node \"b\" and a Remote", x, err)
		}

		pub := made(sp.ListenPublisher(anyPort, cfg))(t)
		dir.set("c", "x/pub", pub.URL())
		sub := made(sp.FollowSubscriber(dir, "x", cfg))(t)
		must(t, errors.Join(pub.WaitConnected(t.Context(), 1), pub.Send([]byte("x"))))
		if m, err := sub.Recv(t.Context()); m.Node != "c" {
			t.Errorf("got %+v, %v, want Node \"c\"", m, err)
		}

		// The respondent and the surveyor have two connections. On each, only the side that follows a name knows the
		// other's node.
		respondent := made(sp.ListenRespondent(anyPort, func(_ context.Context, in sp.Inbound) []byte { return []byte(in.Node + "!") }, cfg))(t)
		dir.set("d", "x/respondent", respondent.URL())
		surveyor := made(sp.FollowSurveyor(dir, "x", cfg))(t)
		_, err := surveyor.Offer(dir, "y")
		must(t, errors.Join(err, respondent.Follow(dir, "y"), surveyor.WaitConnected(t.Context(), 2)))
		got := map[string]string{}
		for a := range made(surveyor.Survey(t.Context(), nil))(t).Answers() {
			got[a.Node] = string(a.Body)
		}
		if got["d"] != "!" || got[""] != "a!" {
			t.Errorf("answers by node = %q, want \"!\" from d and \"a!\" from an unnamed node", got)
		}
	})
}

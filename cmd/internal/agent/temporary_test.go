package agent

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestTemporaryNodeKnowsAMemberThatLeftBeforeItJoined(t *testing.T) {
	ctx, log := t.Context(), slog.New(slog.DiscardHandler)
	seed := startAgentWith(t, Config{Cluster: cluster.Config{Cluster: "departed", Profile: cluster.Local}}).Cluster
	gone, err := cluster.Start(cluster.Config{Name: "gone", Cluster: "departed", Bind: "127.0.0.1:0", Profile: cluster.Local, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	_, err = gone.Join(ctx, seed.Addr())
	testwait.For(t, "the seed lists the member", func() bool { return seed.Stats().Alive == 2 })
	if err := errors.Join(err, gone.Leave(ctx), gone.Close()); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the seed lists the member as left", func() bool { return seed.Stats().Left == 1 })
	dial := func() *Temporary {
		c, err := Dial(ctx, TemporaryConfig{Seeds: []string{seed.Addr()}, Cluster: "departed", Profile: cluster.Local, Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}

	lister := dial()
	members, err := lister.Members(ctx)
	_ = lister.Close(ctx)
	if !slices.ContainsFunc(members, func(m api.Member) bool { return m.Name == "gone" && m.Status == "left" }) {
		t.Errorf("got members %+v, %v; want gone listed as left", members, err)
	}
	sender := dial()
	defer sender.Close(ctx)
	_, err = sender.Deliver(ctx, api.Delivery{Kind: api.KindSend, Node: "gone", Topic: api.DefaultTopic})
	if !errors.Is(err, cluster.ErrLeft) {
		t.Errorf("send: got %v, want ErrLeft", err)
	}
}

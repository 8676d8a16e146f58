package pubsub_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
)

// Census finds a subscriber that gossip has not announced yet, without making the calling node a publisher.
func TestCensusOfALargeCluster(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(w *world) {
		asker, first, last := w.node("asker"), w.node("first"), w.node("last")
		for i := range 20 {
			w.node(fmt.Sprint("node", i))
		}
		time.Sleep(time.Minute)
		w.subscribe(first, "orders.*", ignore, pubsub.Group("billing"))
		_, err := last.Topics.Subscribe("alerts", ignore)
		w.must(err)

		w.equal("all", friend.Of(asker.Topics).Census(w.within(time.Second), ""), "[{last alerts  false <nil>} {first orders.* @billing false <nil>}]")
		w.equal("one topic", friend.Of(asker.Topics).Census(w.within(time.Second), "alerts"), "[{last alerts  false <nil>}]")
		w.equal("one node", friend.Of(asker.Topics).Census(w.within(time.Second), "alerts", "first"), "[]")

		time.Sleep(time.Minute)
		w.equal("fetches", asker.Topics.Stats().Fetches, 0)
		w.must(last.Close())
		for _, when := range []string{"silent", "listed as failed"} {
			if got := friend.Of(asker.Topics).Census(w.within(time.Second), "stock"); len(got) != 1 || got[0].Node != "last" || got[0].Err == nil {
				w.Errorf("with a subscriber that is %s: %v", when, got)
			}
			time.Sleep(time.Minute)
		}
	})
}

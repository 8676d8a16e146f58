//go:build integration

package leaves

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
)

func subscribe(t *testing.T, n *node, topic string) {
	t.Helper()
	s, err := n.Topics.Subscribe(topic, func(context.Context, pubsub.Message) error { return nil })
	must(t, err)
	must(t, s.Known(t.Context()))
}

func wantHandled(t *testing.T, from *node, topic string, want int) {
	t.Helper()
	var wantErr error
	if want == 0 {
		wantErr = pubsub.ErrNoSubscribers
	}
	if r, err := from.Topics.Publish(t.Context(), topic, nil, pubsub.Acked); !errors.Is(err, wantErr) || len(r.Handled) != want {
		t.Errorf("%s published %s: got %+v, %v; want %d handlers", from.Name(), topic, r, err, want)
	}
}

// Idle leaves must not be chosen as rendezvous nodes, although here they would rank first by hash and some are older
// than a member.
func TestIdleLeavesAreNotContacted(t *testing.T) {
	testwait.LongOnly(t)
	for _, count := range []int{3, 12} { // a small cluster, and a large one
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				stored := func(cfg *parley.Config) { cfg.DataDir = t.TempDir() }
				hubs := w.members(2)
				var idle []*node
				for i := range count {
					idle = append(idle, w.leaf(fmt.Sprint("idle", i), stored))
				}
				server, a, b := w.member("server"), w.leaf("a"), w.leaf("b")
				w.settle()
				time.Sleep(time.Minute)

				wantHandled(t, a, "news", 0)
				subscribe(t, b, "news")
				wantHandled(t, a, "news", 1)
				subscribe(t, server, "news")
				wantHandled(t, hubs[0], "news", 2)
				time.Sleep(3 * time.Minute)
				for _, n := range idle {
					if stats := n.Mail.Stats(); n.Cluster.Stats().Leaves.CallBacks > 0 || stats.Dials > 0 {
						t.Errorf("idle leaf %s was dialed or dialed a peer: %+v", n.Name(), stats)
					}
				}
			})
		})
	}
}

// Once Known returns, publishers find the subscription, whichever leaf started first and even without a quorum of
// rendezvous nodes.
func TestPublishingLeafFindsSubscribingLeaf(t *testing.T) {
	for members := 1; members <= 3; members++ {
		for _, age := range []time.Duration{0, time.Minute} {
			t.Run(fmt.Sprint(members, " members, ", age), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					w.members(members)
					time.Sleep(age)
					early := w.leaf("early")
					wantHandled(t, early, "news", 0)
					subscribe(t, w.leaf("reader"), "news")
					wantHandled(t, early, "news", 1)
					wantHandled(t, w.leaf("late"), "news", 1)
				})
			})
		}
	}
}

func TestLeafCatchesUpWithARotation(t *testing.T) {
	testwait.LongOnly(t)
	for members := 1; members <= 3; members++ {
		for _, starter := range []string{"hub0", "awake"} {
			t.Run(fmt.Sprint(members, " members, by ", starter), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					w.members(members)
					awake, asleep := w.leaf("awake"), w.leaf("asleep")
					w.leaf("other")
					w.settle()
					heal := w.cut(asleep)
					var id string
					for range 2 { // the first rotation starts while the leaf is still listed as alive
						var err error
						id, _, err = friend.Of(w.named(starter)).Keys().Rotate(t.Context())
						must(t, err)
					}
					heal()
					w.within(10*time.Second, "all have the new key alone", func() bool {
						return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !slices.Equal(n.Cluster.Keys().IDs(), []string{id}) })
					})
					w.settle()
					must(t, asleep.Mail.Send(t.Context(), awake.Name(), "", nil))
				})
			})
		}
	}
}

// A rotation skips the leaves that the initiating node does not list.
func TestLeafAdoptsAKeyRotatedOnlyAtMembers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		key := bytes.Repeat([]byte{7}, 32)
		for _, n := range w.nodes[:3] {
			must(t, n.Cluster.Keys().Replace(time.Now(), key))
		}
		w.within(10*time.Second, "the leaves have the new key", func() bool {
			return s.a.Cluster.Keys().IDs()[0] == cluster.KeyID(key) && s.b.Cluster.Keys().IDs()[0] == cluster.KeyID(key)
		})
		must(t, s.a.Mail.Send(t.Context(), "b", "", nil))
	})
}

// Other nodes get the same results for an unresponsive leaf as for a failed member.
func TestSleepingLeafIsLikeAFailedMember(t *testing.T) {
	testwait.LongOnly(t)
	for _, subscribes := range []bool{false, true} {
		var outcomes [2][]string
		for i, isLeaf := range []bool{false, true} {
			simulate(t, func(t *testing.T, w *world) {
				s := w.site()
				sleeper := w.start("sleeper", isLeaf)
				if subscribes {
					subscribe(t, sleeper, "news")
				}
				time.Sleep(time.Minute)
				w.cut(sleeper)
				w.until("it has failed", func() bool { return list([]*node{s.member, s.a}, []*node{sleeper}, cluster.Failed) })
				for _, from := range []*node{s.member, s.a} {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					defer cancel()
					_, published := from.Topics.Publish(ctx, "news", nil, pubsub.Acked)
					_, broadcast := from.Broadcast.Reliable(ctx, "news", nil)
					_, _, rotated := friend.Of(from).Keys().Rotate(ctx)
					subscription, err := from.Topics.Subscribe("other", func(context.Context, pubsub.Message) error { return nil })
					must(t, err)
					outcomes[i] = append(outcomes[i], fmt.Sprint(published, errors.Is(broadcast, cluster.ErrFailed), rotated, subscription.Known(ctx)))
				}
			})
		}
		if !slices.Equal(outcomes[0], outcomes[1]) {
			t.Errorf("with a failed member: %q\nwith a sleeping leaf: %q", outcomes[0], outcomes[1])
		}
	}
}

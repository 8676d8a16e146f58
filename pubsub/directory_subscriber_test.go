package pubsub_test

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

func allocatedBytes(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// The test is not parallel, because it counts the allocations of the whole process.
func TestSubscriptionCostDoesNotGrowWithEarlierSubscriptions(t *testing.T) {
	clusters := map[string]func(testing.TB) *parleytest.Cluster{"plain": parleytest.New, "secured": parleytest.NewSecured}
	for name, newCluster := range clusters {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{T: t, Cluster: newCluster(t)}
				a, b := w.node("a"), w.node("b")
				count := 0
				costAfter := func(earlier int) uint64 {
					for ; count < earlier; count++ {
						_, err := b.Topics.Subscribe(fmt.Sprint("user.", count), ignore)
						w.must(err)
					}
					w.publish(a, "user.0", "")
					settle()
					return allocatedBytes(func() {
						for ; count < earlier+64; count++ {
							w.subscribe(b, fmt.Sprint("user.", count), ignore)
						}
					})
				}
				if few, many := costAfter(400), costAfter(4000); many > 2*few {
					t.Errorf("64 subscriptions allocate %d bytes after 400 others, and %d after 4,000; want about the same", few, many)
				}
			})
		})
	}
}

func TestLeafFindsEachOfManySubscriptions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, Cluster: parleytest.NewSecured(t)}
		home := w.node("home")
		cfg := w.config("leaf")
		cfg.Cluster.Leaf = cluster.LeafAlways
		leaf := w.Start(cfg)
		var subs []*pubsub.Subscription
		for i := range 2000 {
			s, err := home.Topics.Subscribe(fmt.Sprint("user.", i), ignore)
			w.must(err)
			subs = append(subs, s)
		}

		// No summary of the earlier patterns covers these topics.
		var got recorder
		for i := range 20 {
			topic := string(rune('a' + i))
			s := w.subscribe(home, topic, got.handle)
			if !slices.Contains(home.Topics.DeclaredPatterns(), topic) {
				t.Errorf("%q is not declared", topic)
			}
			w.publish(leaf, topic, topic)
			settle()
			w.equal("messages", len(got.all()), i+1)
			s.Close()
		}

		for _, s := range subs[2:] {
			s.Close()
		}
		settle()
		w.equal("declared patterns", home.Topics.DeclaredPatterns(), []string{"user.0", "user.1"})
	})
}

func TestClosingOneGroupKeepsOthersWithTheSamePattern(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var got recorder
		w.subscribe(b, "t", got.handle)
		grouped := w.subscribe(b, "t", ignore, pubsub.Group("workers"))
		w.publish(a, "t", "before")
		settle()
		grouped.Close()
		settle()
		w.publish(a, "t", "after")
		settle()
		w.equal("messages", len(got.all()), 2)
	})
}

//go:build integration

package leaves

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
)

// Once Known has returned, a receipt either lists the subscriber or reports that it is incomplete, even while servers
// restart and control connections break.
func TestReceiptsAreTrueWhileHomesRestart(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		rnd := testwait.Rand(t.Name())
		hubs := w.members(3)
		devices := w.subscribers(4)
		handled := 0
		rounds := testwait.Size(20, 100)
		for round := range rounds {
			switch i := rnd.IntN(len(hubs)); rnd.IntN(3) {
			case 0:
				hubs[i].process.Kill()
				seed := hubs[(i+1)%len(hubs)].Addr()
				hubs[i] = w.member(hubs[i].Name(), func(cfg *parley.Config) { cfg.Seeds = []string{seed} })
			case 1:
				w.net.Reset(rnd)
			}
			time.Sleep(time.Duration(rnd.IntN(500)) * time.Millisecond)

			nodes := slices.Concat(hubs, devices)
			subscriber, topic := nodes[rnd.IntN(len(nodes))], fmt.Sprint("topic.", rnd.IntN(8))
			in := w.subscribe(subscriber, topic)
			for _, n := range nodes {
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				r, err := n.Topics.Publish(ctx, topic, nil, pubsub.Acked)
				cancel()
				switch {
				case slices.Contains(r.Handled, subscriber.Name()):
					handled++
				case errors.Is(err, pubsub.ErrIncomplete) && !errors.Is(err, pubsub.ErrNoSubscribers), slices.Contains(r.Down, subscriber.Name()):
				default:
					t.Fatalf("round %d: %s silently skipped %s: %+v, %v", round, n.Name(), subscriber.Name(), r, err)
				}
			}
			in.Close()
			time.Sleep(15 * time.Second) // let the leaves find the restarted server
		}
		if published := rounds * (len(hubs) + len(devices)); handled < published*3/4 {
			t.Errorf("only %d of %d messages were handled", handled, published)
		}
	})
}

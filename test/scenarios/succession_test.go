package scenarios

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
)

// The kernel can keep sending a killed process's data after its successor has started. The test imitates that with
// the successor's mailbox.
func TestMessagesOfReplacedInstanceAreRejected(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		published, cast := make(chan string, 10), make(chan string, 10)
		b := c.Start(parley.Config{Name: "b", BroadcastHandler: broadcast.HandlerFunc(func(_ context.Context, m broadcast.Message) error {
			cast <- string(m.Body)
			return nil
		})})
		subscribeKnown(t, b, func(_ context.Context, m pubsub.Message) error { published <- string(m.Body); return nil },
			pubsub.OnLagged(func(n int) { published <- fmt.Sprint("lagged ", n) }))
		dead := c.Start(parley.Config{Name: "a"}).Cluster.Instance()
		c.Kill("a")
		a := c.Start(parley.Config{Name: "a"})

		for i, instance := range []uint64{dead, a.Cluster.Instance(), dead, a.Cluster.Instance()} {
			number, body := uint64(i+1), fmt.Append(nil, i+1)
			call := wirefmt.TopicCall{Op: wirefmt.TopicChainedBatch, From: instance, To: b.Cluster.Instance(), Number: number}
			head := wirefmt.TopicHead{Topic: "news"}
			must(t, friend.Of(a.Mail).SendReserved(t.Context(), "b", "$topics", wirefmt.AppendTopicBody(head.Append(call.Append(nil), 1), body)))
			env := wirefmt.Envelope{Kind: codec.KindBroadcast, ID: wirefmt.NewID(instance, number), From: "a", Topic: "t", Body: body}
			frame, err := env.Append(nil)
			must(t, err)
			_ = friend.Of(a.Mail).SendReserved(t.Context(), "b", "$broadcast", frame) // the third is rejected
		}
		time.Sleep(time.Second)
		for messages, want := range map[chan string]string{published: "[1 2 lagged 1 4]", cast: "[1 2 4]"} {
			var got []string
			for len(messages) > 0 {
				got = append(got, <-messages)
			}
			if fmt.Sprint(got) != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}
		if dropped := b.Broadcast.Stats().Dropped; dropped != 1 {
			t.Errorf("%d broadcasts were counted as dropped, want 1", dropped)
		}
	})
}

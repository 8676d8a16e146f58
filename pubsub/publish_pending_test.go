package pubsub_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// pause makes a member's mailbox unreachable while the member stays alive.
func (w *world) pause(n *parley.Node) (resume func()) {
	endpoint, err := n.Cluster.Lookup(n.Cluster.Name(), unicast.ServiceRep)
	w.must(err)
	w.must(n.Cluster.Advertise(unicast.ServiceRep, ":9"))
	w.Converge()
	return func() { _ = n.Cluster.Advertise(unicast.ServiceRep, endpoint.URL) }
}

func TestNewPublisherSkipsNoSilentSubscriber(t *testing.T) {
	const messages = 20
	for name, row := range map[string]struct {
		queueBytes  int
		pause       time.Duration
		least, most int // bounds on the number of messages delivered
	}{
		"all are held":       {0, 5 * time.Second, messages, messages},
		"the queue is full":  {4 << 10, 5 * time.Second, 1, messages - 1},
		"the hold times out": {0, time.Minute, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				b, c, healthy := w.node("b"), w.node("c"), w.node("healthy")
				var got, inGroup, inMixedGroup, atHealthy recorder
				s, other := w.subscribe(b, "t", got.handle), w.subscribe(b, "other", ignore)
				first, second := w.subscribe(b, "t", inGroup.handle, pubsub.Group("g")), w.subscribe(c, "t", inGroup.handle, pubsub.Group("g"))
				w.subscribe(b, "t", inMixedGroup.handle, pubsub.Group("mixed"))
				w.subscribe(healthy, "t", inMixedGroup.handle, pubsub.Group("mixed"))
				w.subscribe(healthy, "t", atHealthy.handle)
				resumeB, resumeC := w.pause(b), w.pause(c)
				w.limits.QueueBytes = row.queueBytes
				a := w.node("a")
				for i := range messages {
					w.equal("lacking", w.publish(a, "t", fmt.Sprint(i)).Lacking, "[b c]")
					w.publish(a, "unwanted", "")
					settle()
					w.equal("at the healthy node", len(atHealthy.all()), i+1)
				}
				time.Sleep(row.pause)
				resumeB()
				resumeC()
				time.Sleep(10 * time.Second)

				n := len(got.all())
				if n < row.least || n > row.most {
					w.Fatalf("got %v, want %d to %d messages", got.all(), row.least, row.most)
				}
				w.equal("bodies", got.all(), atHealthy.all()[:n])
				w.equal("missed", []any{s.Missed(), other.Missed()}, []int{messages - n, 0})
				w.equal("group", []any{len(inGroup.all()), first.Missed() + second.Missed()}, []int{n, messages - n})
				w.equal("mixed group", []any{len(inMixedGroup.all()), healthy.Topics.Stats().Missed}, []int{messages, 0})
			})
		})
	}
}

func TestShutdownDeliversHeldMessages(t *testing.T) {
	simulate(t, func(w *world) {
		b := w.node("b")
		var got, inGroup recorder
		s := w.subscribe(b, "t", got.handle)
		w.subscribe(b, "t", inGroup.after(time.Second), pubsub.Group("g"))
		resume := w.pause(b)
		a := w.node("a")
		w.publish(a, "t", "1", pubsub.Keep)
		w.publish(a, "t", "2", pubsub.Keep)
		_, _ = a.Topics.Publish(w.Context(), "t", []byte("failed"), pubsub.Acked)
		w.publish(a, "t", "3")
		time.AfterFunc(3*time.Second, resume)
		w.must(a.Shutdown(w.within(time.Minute)))
		w.equal("bodies, missed, in the group", []any{got.all(), s.Missed(), len(inGroup.all())}, "[[1 2 3] 1 3]")
	})
}

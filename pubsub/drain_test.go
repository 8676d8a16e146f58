package pubsub_test

import (
	"testing"
	"time"
)

func TestStopWaitsForASubscriptionThatDrainsAlready(t *testing.T) {
	simulate(t, func(w *world) {
		n := w.node("a")
		var got recorder
		s := w.subscribe(n, "t", got.after(3*time.Second))
		w.publish(n, "t", "1")
		w.publish(n, "t", "2")
		settle()
		s.Unsubscribe()
		w.must(n.Shutdown(w.within(time.Minute)))
		w.equal("bodies", got.all(), "[1 2]")
	})
}

package server

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/control/api"
)

func flowTo(node, topic string) flowKey {
	return flowKey{destination{api.KindRequest, node}, node, topic}
}

// reserveAll starts n reservations of one byte. The channel receives the release function of each admitted one.
func reserveAll(ctx context.Context, q *bodyQueue, n int, key func(i int) flowKey) chan func() {
	admitted := make(chan func(), n)
	for i := range n {
		go func() {
			if release, err := q.reserve(ctx, key(i), 1); err == nil {
				admitted <- release
			}
		}()
	}
	synctest.Wait()
	return admitted
}

func TestBodyQueueKeepsMemoryForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 64
		q := newBodyQueue(limit)
		ctx, cancel := context.WithCancel(t.Context())
		var all []chan func()
		admit := func(n int, key func(int) flowKey) int {
			all = append(all, reserveAll(ctx, q, n, key))
			return len(all[len(all)-1])
		}

		if got := admit(200, func(int) flowKey { return flowTo("frozen", "t") }); got != limit/2 {
			t.Errorf("one flow holds %d bytes, want %d", got, limit/2)
		}
		if admit(1, func(int) flowKey { return flowTo("frozen", "nested") }) != 1 {
			t.Error("a call to another topic waits behind the first flow")
		}
		if admit(200, func(i int) flowKey { return flowTo("frozen", fmt.Sprint(i)) }); q.used != limit {
			t.Errorf("one destination holds %d bytes, want %d", q.used, limit)
		}
		for i := range 20 {
			if admit(200, func(int) flowKey { return flowTo(fmt.Sprint("slow", i), "t") }) == 0 {
				t.Errorf("%d slow destinations block the next one", i+1)
			}
		}
		if admit(200, func(i int) flowKey { return flowTo(fmt.Sprint(i), "t") }); q.used != 2*limit {
			t.Errorf("all destinations hold %d bytes, want %d", q.used, 2*limit)
		}

		cancel()
		synctest.Wait()
		for _, admitted := range all {
			for len(admitted) > 0 {
				(<-admitted)()
			}
		}
		if q.used != 0 || len(q.held) != 0 || len(q.flows) != 0 {
			t.Errorf("an idle queue has %d bytes, %d destinations and %d flows", q.used, len(q.held), len(q.flows))
		}
	})
}

func TestBodyQueueAdmitsEveryWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		admitted := reserveAll(t.Context(), newBodyQueue(4), 300, func(i int) flowKey { return flowTo(fmt.Sprint(i%20), fmt.Sprint(i%3)) })
		for range 300 {
			(<-admitted)() // synctest reports a deadlock if a waiter is forgotten
		}
	})
}

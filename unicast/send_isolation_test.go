package unicast_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func TestBlockedCallsLeaveCapacityForOtherTopics(t *testing.T) {
	for name, tt := range map[string]struct {
		to                  string
		calls, topics, size int
		other               string
	}{
		"many calls":            {to: "node2", calls: 400, topics: 1, other: "render.status"},
		"large calls":           {to: "node2", calls: 40, topics: 1, size: 300 << 10, other: "health"},
		"a topic for each call": {to: "node2", calls: 600, topics: 600, other: "health"},
		"to itself":             {to: "node1", calls: 400, topics: 1, other: "health"},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				let := make(chan struct{})
				h := on(func(_ context.Context, m unicast.Message) ([]byte, error) {
					if strings.HasPrefix(m.Topic, "render.job") {
						<-let
					}
					return nil, nil
				})
				w, body := newWorld(), make([]byte, tt.size)
				w.listen(t, "node2", h, unicast.Config{})
				m := w.listen(t, "node1", h, unicast.Config{})
				send := func(topic string, timeout time.Duration) {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					if err := m.Send(ctx, tt.to, topic, body); err != nil {
						t.Errorf("%s: %v", topic, err)
					}
				}
				send(tt.other, time.Second) // prepares the fast path
				var stuck, others sync.WaitGroup
				for i := range tt.calls {
					stuck.Go(func() { send(fmt.Sprint("render.job", i%tt.topics), time.Minute) })
				}
				time.Sleep(time.Second)

				for range tt.calls / 4 { // more than their share
					others.Go(func() { send(tt.other, time.Second) })
				}
				others.Wait()
				var b flush.Batch
				result := make(completions, 1)
				if friend.Of(m).Start(t.Context(), new(wiring.Call), codec.KindSend, tt.to, tt.other, body, time.Second, wiring.CallOptions{}, result, &b) {
					b.Flush()
					if r := <-result; r.err != nil {
						t.Errorf("Start: %v", r.err)
					}
				} else if tt.to != "node1" {
					t.Error("Start declined the call")
				}
				close(let)
				stuck.Wait()
			})
		})
	}
}

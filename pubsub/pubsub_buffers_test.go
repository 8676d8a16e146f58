package pubsub_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/pubsub"
)

func TestBodiesStayIntactWhileMemoryIsReused(t *testing.T) {
	const messages = 60
	body := func(i int) string { return strings.Repeat(string(rune('A'+i)), []int{10, 600, 20_000}[i*3/messages]) }
	for owners := range 3 {
		t.Run(fmt.Sprint(owners, " owners"), func(t *testing.T) {
			simulate(t, func(w *world) {
				a, b := w.node("a"), w.node("b")
				var quick, slow recorder
				w.subscribe(b, "t", quick.handle, pubsub.Borrow())
				w.subscribe(b, "t", slow.after(10*time.Millisecond), pubsub.Borrow())
				kept := make([][][]byte, owners+1) // the first subscription is in a group
				for i := range kept {
					w.subscribe(b, "t", func(_ context.Context, m pubsub.Message) error {
						kept[i] = append(kept[i], m.Body)
						return nil
					}, pubsub.Group([]string{"g", "", ""}[i]))
				}
				for i := range messages {
					if w.publish(a, "t", body(i/4*4)); i%4 == 3 {
						w.must(a.Topics.Flush(w.Context()))
					}
				}
				w.must(b.Topics.Drain(w.Context()))
				for i := range messages {
					got := []string{quick.all()[i], slow.all()[i]}
					for _, bodies := range kept {
						got = append(got, string(bodies[i]))
					}
					for sub, s := range got {
						if s != body(i/4*4) {
							w.Fatalf("subscription %d, message %d: %.20q", sub, i, s)
						}
					}
				}
			})
		})
	}
}

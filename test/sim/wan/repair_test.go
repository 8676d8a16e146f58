package wan

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/parleytest"
)

// The peer was far before the cut, so each dial gets much time. It must not spend that in TCP's growing pauses.
func TestCallFlowsSoonAfterTheRepairOfASlowLink(t *testing.T) {
	for cut := 6 * time.Second; cut <= 9*time.Second; cut += time.Second / 2 {
		t.Run(cut.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, _ := w.node("a", nil), w.node("b", acknowledge)
				w.SetLink("a", "b", parleytest.Link{RoundTrip: 1500 * time.Millisecond})
				time.Sleep(10 * time.Second)
				must(t, a.Mail.Send(t.Context(), "b", "", nil))

				w.Cut("b")
				w.SetLink("a", "b", parleytest.Link{RoundTrip: 100 * time.Millisecond})
				time.AfterFunc(cut, w.Heal)
				promised, cancel := context.WithTimeout(t.Context(), cut+3*time.Second)
				defer cancel()
				send := func() error {
					ctx, cancel := context.WithTimeout(promised, time.Second)
					defer cancel()
					return a.Mail.Send(ctx, "b", "", nil)
				}
				for err := send(); err != nil; err = send() {
					if promised.Err() != nil {
						t.Fatalf("3 s after the repair: %v", err)
					}
					time.Sleep(100 * time.Millisecond)
				}
			})
		})
	}
}

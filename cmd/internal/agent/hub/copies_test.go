package hub

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestReliableBroadcastPassesAFloodAtAPrinter(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l, _ := w.Hub.attach(api.ListenOptions{Topics: []string{"t"}})
		_ = w.flood()
		buffered := take(w.Hub, l)[1:] // after the lag notice
		expect(t, "copies ahead", len(buffered), printerWindow)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		large := strings.Repeat("r", 2000)
		first, second := w.reliable(ctx, large), w.reliable(ctx, "second")
		passed := take(w.Hub, l)
		if text(passed) != large+" second" {
			t.Fatalf("got %.40q, want the reliable broadcasts", text(passed))
		}
		for _, ev := range append(buffered, passed...) {
			w.Answer(l.listenerID, ev.Seq, api.Answer{})
		}
		expect(t, "the first result", <-first, nil)
		expect(t, "the second result", <-second, nil)
		w.answerAll(l)
		expect(t, "copies left", l.load(), 0)
	})
}

package wan

import (
	"testing"
	"time"
)

// The relay takes the whole call at once, so the sender sees no bytes move while the thin link carries them.
func TestLargeCallCrossesAThinLinkBehindARelay(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.node("a", nil)
		w.node("b", acknowledge)
		w.node("relay", acknowledge)
		w.Converge()
		link := thinLinks["200 kbit, 2 s"]
		w.SetLink("relay", "b", link)
		w.CutLink("a", "b")
		must(t, a.Mail.Send(t.Context(), "b", "", nil))
		took := timed(func() { must(t, a.Mail.Send(t.Context(), "b", "", make([]byte, largest))) })
		if tcp := tcpTime(link, largest); took > tcp*13/10 {
			t.Errorf("took %v; TCP: %v", took.Round(time.Second), tcp)
		}
	})
}

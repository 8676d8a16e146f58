package hub

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

func TestFailuresInARow(t *testing.T) {
	job := func(id string) api.Message { return api.Message{Kind: api.KindOutbox, Group: "@pool", ID: id} }
	direct, request := api.Message{Kind: api.KindOutbox, ID: "a"}, api.Message{Kind: api.KindRequest}
	for name, c := range map[string]struct {
		failed  []api.Message
		verdict api.Verdict
		inARow  int
		few     bool
	}{
		"retries of two jobs":  {failed: []api.Message{job("a"), job("b"), job("a"), job("b")}, inARow: 4, few: true},
		"three jobs":           {failed: []api.Message{job("a"), job("b"), job("c"), job("a")}, inARow: 4},
		"a request among them": {failed: []api.Message{job("a"), request, job("a")}, inARow: 3},
		"the head of a queue":  {failed: []api.Message{direct, direct}, inARow: 2},
		"never, for a job":     {failed: []api.Message{direct}, verdict: api.Never},
		"never, for any other": {failed: []api.Message{request}, verdict: api.Never, inARow: 1},
	} {
		var a activity
		a.count(new(job("earlier")), api.Answer{Err: "failed"})
		a.count(new(request), api.Answer{})
		for _, m := range c.failed {
			a.count(new(m), api.Answer{Err: "failed", Verdict: c.verdict})
		}
		if a.counts.FailedInARow != c.inARow || a.counts.FewJobs != c.few {
			t.Errorf("%s: got %+v, want FailedInARow %d, FewJobs %v", name, a.counts, c.inARow, c.few)
		}
	}
}

func TestRejectionDoesNotQuoteAnotherMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestHub()
		report := w.attachReporting(t, replyWith("ok"))
		send := func() string {
			_, err := w.Handle(t.Context(), mail(codec.KindRequest, "t", "a salary"))
			return err.Error()
		}
		report(0, api.CommandState{Down: true, Error: "no such module", AtStart: true})
		if got := send(); !strings.Contains(got, "no such module") {
			t.Errorf("before any message: got %s, want the startup error", got)
		}
		report(0, api.CommandState{Down: true, Error: "ValueError: a salary"})
		if got := send(); strings.Contains(got, "salary") || !strings.Contains(got, "cannot run") {
			t.Errorf("after a crash: got %s, want a generic error without the message body", got)
		}
	})
}

func TestListenerWithAllSlotsStuckIsReportedAsFrozen(t *testing.T) {
	simulate(t, func(t *testing.T, w *testHub) {
		l, _ := w.Hub.attach(api.ListenOptions{Answer: true, Slots: 2, Timeout: time.Minute})
		isReported := func() bool { return !w.described(l).FrozenSince.IsZero() }
		first := w.push("n2", "t", "1")
		stuck := take(w.Hub, l)[0]
		<-first
		expect(t, "with a free slot", isReported(), false)
		second := w.push("n2", "t", "2")
		take(w.Hub, l)
		expect(t, "with a message within its timeout", isReported(), false)
		<-second
		expect(t, "with all slots stuck", isReported(), true)
		w.Answer(l.listenerID, stuck.Seq, api.Answer{})
		expect(t, "after an answer", isReported(), false)
	})
}

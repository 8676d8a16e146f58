package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// A ledger checks that the receipts of Acked messages agree with the handler calls that actually happened.
type ledger struct {
	mu       sync.Mutex
	calls    map[string]int             // number of handler calls, by message body
	outcomes map[string]unicast.Outcome // outcome in the receipt, by message body
}

func (l *ledger) handle(_ context.Context, m pubsub.Message) error {
	l.mu.Lock()
	l.calls[string(m.Body)]++
	l.mu.Unlock()
	time.Sleep(20 * time.Millisecond)
	return nil
}

// note records the outcome from the receipt of a message that has at most one receiver.
func (l *ledger) note(body string, r pubsub.Receipt) {
	outcome := unicast.NotDelivered
	if len(r.Handled) > 0 {
		outcome = unicast.HandlerFailed
	}
	for _, err := range r.Failed {
		failure, _ := errors.AsType[*unicast.Error](err)
		outcome = failure.Outcome
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outcomes[body] = outcome
}

func (l *ledger) validate(w *world) {
	l.mu.Lock()
	defer l.mu.Unlock()
	tally := make(map[unicast.Outcome]int)
	for body, outcome := range l.outcomes {
		tally[outcome]++
		calls := l.calls[body]
		if calls > 1 || outcome == unicast.HandlerFailed && calls == 0 || outcome == unicast.NotDelivered && calls > 0 {
			w.Errorf("%s: the outcome %v contradicts %d handler calls", body, outcome, calls)
		}
	}
	w.Logf("%d handled, %d unknown, %d not delivered", tally[unicast.HandlerFailed], tally[unicast.Unknown], tally[unicast.NotDelivered])
	if tally[unicast.HandlerFailed] == 0 {
		w.Error("nothing was handled")
	}
}

func TestAckedOutcomesAreTrueUnderFaults(t *testing.T) {
	for seed := range testwait.Size(2, 12) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simulate(t, func(w *world) {
				l := &ledger{calls: make(map[string]int), outcomes: make(map[string]unicast.Outcome)}
				start := func(name string) {
					n := w.node(name)
					w.subscribe(n, "job", l.handle, pubsub.Group("g"), pubsub.Parallel(2))
					w.subscribe(n, name, l.handle)
				}
				front, workers := w.node("front"), []string{"w0", "w1"}
				for _, name := range workers {
					start(name)
				}
				w.SetLinks(parleytest.Link{RoundTrip: []time.Duration{4, 120}[seed%2] * time.Millisecond})

				load, stop := context.WithCancel(w.Context())
				defer stop()
				var wg sync.WaitGroup
				for caller, topic := range []string{"job", "job", "job", "job", "job", "job", "w0", "w1"} {
					wg.Go(func() {
						for n := 0; load.Err() == nil; n++ {
							body := fmt.Sprint(topic, " ", caller, ".", n)
							ctx, cancel := context.WithTimeout(w.Context(), 3*time.Second)
							r, _ := front.Topics.Publish(ctx, topic, []byte(body), pubsub.Acked)
							cancel()
							l.note(body, r)
							time.Sleep(100 * time.Millisecond)
						}
					})
				}

				random := rand.New(rand.NewPCG(uint64(seed), 0))
				for i := range testwait.Size(4, 8) {
					time.Sleep(time.Duration(random.IntN(1500)) * time.Millisecond)
					name := workers[random.IntN(len(workers))]
					switch i % 4 {
					case 0:
						w.Kill(name)
						start(name)
					case 1:
						w.Stop(name)
						start(name)
					case 2:
						w.Cut([]string{name, "front"}[random.IntN(2)])
					case 3:
						w.CutLink("front", name)
					}
					time.Sleep(time.Duration(random.IntN(14)) * time.Second)
					w.Heal()
					w.Converge()
				}
				stop()
				wg.Wait()
				time.Sleep(30 * time.Second) // lets delayed messages arrive before the check
				l.validate(w)
			})
		})
	}
}

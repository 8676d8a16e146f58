package pubsub_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
)

// An event is a numbered message or a report of missed messages.
type event struct{ number, missed int }

// A history is what one subscription received from one publisher instance, which numbers its messages from 1.
type history struct {
	events    []event
	known     int // number of messages published when Known returned
	published int
	whole     bool // both instances ran until the end
}

// violation returns the guarantee that h violates, or "".
func (h *history) violation() string {
	last, told := 0, 0
	for _, e := range h.events {
		switch told += e.missed; {
		case e.missed > 0:
			continue
		case e.number < 1 || e.number > h.published:
			return "invented"
		case e.number == last:
			return "doubled"
		case e.number < last:
			return "out of order"
		case e.number-1-max(last, h.known) > told:
			return "gap not reported"
		case last > 0 && e.number-1-last < told:
			return "gap invented"
		}
		last, told = e.number, 0
	}
	if h.whole && h.published-max(last, h.known) > told {
		return "final gap not reported"
	}
	return ""
}

func TestValidatorFindsEachViolation(t *testing.T) {
	for want, events := range map[string][]event{
		"": {{1, 0}, {0, 1}, {3, 0}}, "invented": {{4, 0}}, "doubled": {{1, 0}, {1, 0}}, "out of order": {{0, 1}, {2, 0}, {1, 0}},
		"gap not reported": {{2, 0}}, "gap invented": {{1, 0}, {0, 1}, {2, 0}}, "final gap not reported": {{1, 0}},
	} {
		if got := (&history{events: events, published: 3, whole: true}).violation(); got != want {
			t.Errorf("%v: got %q, want %q", events, got, want)
		}
	}
}

// An actor is a node instance that publishes on its own topic and subscribes to every actor's topic.
type actor struct {
	*parley.Node
	topic     string
	published int
	ended     bool
}

// A trial is a cluster under load.
type trial struct {
	*world
	load context.Context
	wg   sync.WaitGroup

	mu        sync.Mutex
	actors    map[string]*actor
	histories map[[2]*actor]*history
	jobs      map[string]int
}

func (r *trial) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *trial) start(name string) {
	a := &actor{Node: r.node(name)}
	a.topic = fmt.Sprint(name, ".", a.Cluster.Instance())
	r.actors[name] = a
	r.subscribe(a.Node, "*", func(_ context.Context, m pubsub.Message) error {
		r.locked(func() { r.jobs[m.Topic+string(m.Body)]++ })
		return nil
	}, pubsub.Group("g"))
	for _, other := range r.actors {
		if r.follow(a, other); other != a {
			r.follow(other, a)
		}
	}
	r.wg.Go(func() {
		for n := 1; ; n++ {
			if _, err := a.Topics.Publish(r.load, a.topic, fmt.Appendf(nil, "%300d", n)); err != nil {
				return
			}
			if r.locked(func() { a.published = n }); n%4 == 0 {
				time.Sleep(time.Duration(testwait.Size(1000, 200)) * time.Millisecond)
			}
		}
	})
}

func (r *trial) follow(subscriber, publisher *actor) {
	h := new(history)
	r.histories[[2]*actor{subscriber, publisher}] = h
	record := func(e event) { r.locked(func() { h.events = append(h.events, e) }) }
	r.subscribe(subscriber.Node, publisher.topic, func(_ context.Context, m pubsub.Message) error {
		n, _ := strconv.Atoi(strings.TrimSpace(string(m.Body)))
		record(event{number: n})
		return nil
	}, pubsub.OnLagged(func(n int) { record(event{missed: n}) }))
	r.locked(func() { h.known = publisher.published + 1 }) // a Publish may be in progress
}

func (r *trial) fault(kind int, name string, lasts time.Duration) {
	switch kind {
	case 0:
		r.Cut(name)
		time.Sleep(lasts)
		r.Heal()
		time.Sleep(15 * time.Second) // lets suspicions expire
		r.Converge()
		return
	case 1:
		r.Kill(name)
	default:
		r.Stop(name)
	}
	r.actors[name].ended = true
	time.Sleep(lasts / 2)
	r.start(name)
}

func TestHistoriesUnderFaults(t *testing.T) {
	for seed := range testwait.Size(1, 6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simulate(t, func(w *world) {
				w.limits.QueueBytes = 4 << 10
				load, stop := context.WithCancel(w.Context())
				defer stop()
				r := &trial{world: w, load: load, actors: map[string]*actor{}, histories: map[[2]*actor]*history{}, jobs: map[string]int{}}
				names, random := []string{"a", "b", "c"}, rand.New(rand.NewPCG(uint64(seed), 0))
				for _, name := range names {
					r.start(name)
				}
				for i := range testwait.Size(3, 7) {
					time.Sleep(time.Second)
					r.fault(i%3, names[random.IntN(3)], time.Duration(random.IntN(20_000))*time.Millisecond)
				}
				stop()
				r.wg.Wait()
				time.Sleep(15 * time.Second)
				r.locked(r.validate)
			})
		})
	}
}

func (r *trial) validate() {
	events, missed := 0, 0
	for pair, h := range r.histories {
		h.published, h.whole = pair[1].published, !pair[0].ended && !pair[1].ended
		if v := h.violation(); v != "" {
			r.Errorf("%s from %s: %s: %+v", pair[0].topic, pair[1].topic, v, *h)
		}
		for _, e := range h.events {
			events, missed = events+1, missed+e.missed
		}
	}
	for job, n := range r.jobs {
		r.equal("members that handled "+job, n, 1)
	}
	r.Logf("%d events, %d messages reported as missed, %d handled by the group", events, missed, len(r.jobs))
}

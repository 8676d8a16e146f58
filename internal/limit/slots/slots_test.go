package slots

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

type lowLatencyPath struct{}

func (lowLatencyPath) FarRoundTrip() time.Duration { return 0 }

func request(p *Pool, path Path, topic string, count int) (waiters []*Waiter) {
	for range count {
		w := new(Waiter)
		p.Request(w, Need{Path: path, Topic: topic}, make(signal))
		waiters = append(waiters, w)
	}
	return waiters
}

func held(waiters []*Waiter) []*Waiter {
	return slices.DeleteFunc(slices.Clone(waiters), func(w *Waiter) bool { return !w.IsHeld() })
}

func TestShares(t *testing.T) {
	p := &Pool{Calls: 256, Bytes: 8 << 20, Elastic: true}
	for _, step := range []struct {
		topic string
		want  int
	}{
		{"first", 256},
		{"a.1", 32}, {"a.2", 32}, {"a.3", 32}, {"a.4", 32}, {"a.5", 0},
		{"b", 32}, {"c", 32}, {"d", 32}, {"e", 32}, {"f", 0},
	} {
		if got := len(held(request(p, lowLatencyPath{}, step.topic, 300))); got != step.want {
			t.Errorf("%s has %d slots, want %d", step.topic, got, step.want)
		}
	}
}

// With an explicit limit, there are no spare slots.
func TestTopicsTakeTurns(t *testing.T) {
	p := &Pool{Calls: 2, Bytes: 1000}
	slow := request(p, lowLatencyPath{}, "slow", 100)
	other := request(p, lowLatencyPath{}, "other", 1)[0]
	slow[0].Release()
	if other.IsHeld() || !slow[2].IsHeld() {
		t.Error("the first free slot did not go to the oldest waiting call")
	}
	slow[1].Release()
	if !other.IsHeld() || slow[3].IsHeld() {
		t.Error("the second free slot did not go to the other topic")
	}
}

// In any order of events, the limits hold, each call gets its slot, and nothing leaks.
func TestRandomCalls(t *testing.T) {
	random := testwait.Rand(t.Name())
	for range 100 {
		p := &Pool{Calls: 16, Bytes: 1000, Elastic: true}
		topics := 1 << random.IntN(9)
		var open []*Waiter
		for range 400 {
			size, w := random.IntN(1<<random.IntN(11)), new(Waiter)
			topic := fmt.Sprint(random.IntN(3), ".", random.IntN(topics))
			p.Request(w, Need{Path: lowLatencyPath{}, Topic: topic, Size: size, Bulk: size > 50}, make(signal))
			open = append(open, w)
			if i := random.IntN(60); i < len(open) {
				open[i].Withdraw(nil)
				open[i].Release()
				open = slices.Delete(open, i, i+1)
			}
			if p.common.calls > 16 || p.spare.calls > 16 || p.common.calls+p.spare.calls != len(held(open)) {
				t.Fatalf("%d calls hold slots, but the pool counts %+v common and %+v spare (limit 16 each)", len(held(open)), p.common, p.spare)
			}
		}
		for len(open) > 0 {
			i := slices.IndexFunc(open, (*Waiter).IsHeld)
			if i < 0 {
				t.Fatalf("%d calls wait, and none has a slot", len(open))
			}
			open[i].Release()
			open = slices.Delete(open, i, i+1)
		}
		if p.common != (load{}) || p.spare != (load{}) || p.waiting.Len() > 0 || len(p.topics.byName) > 2*60+idleTopics {
			t.Fatalf("got loads %+v and %+v, %d queues and %d topics; want an empty pool", p.common, p.spare, p.waiting.Len(), len(p.topics.byName))
		}
	}
}

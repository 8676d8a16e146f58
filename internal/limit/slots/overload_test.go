package slots

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
)

func requestWithin(p *Pool, need Need, timeout time.Duration, count int) (waiters []*Waiter) {
	need.Deadline = time.Now().Add(timeout)
	for range count {
		w := new(Waiter)
		p.Request(w, need, make(signal))
		waiters = append(waiters, w)
	}
	return waiters
}

func TestExtraSlots(t *testing.T) {
	for name, c := range map[string]struct {
		need    Need
		elastic bool
		want    int
	}{
		"default":        {Need{Path: lowLatencyPath{}}, true, 32},
		"explicit limit": {Need{Path: lowLatencyPath{}}, false, 8},
		"larger calls":   {Need{Path: lowLatencyPath{}, Size: 50}, true, 10},
	} {
		p := &Pool{Calls: 8, Bytes: 1000, Elastic: c.elastic}
		if got := len(held(requestWithin(p, c.need, time.Hour, 50))); got != c.want {
			t.Errorf("%s: got %d slots, want %d", name, got, c.want)
		}
	}
}

func TestSlotSkipsCallsThatCannotFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, need := &Pool{Calls: 1, Bytes: 1000}, Need{Path: lowLatencyPath{}}
		hurried := requestWithin(p, need, 2100*time.Millisecond, 3)
		late, patient := requestWithin(p, need, 2500*time.Millisecond, 1)[0], requestWithin(p, need, time.Minute, 1)[0]
		for i, d := range []time.Duration{time.Second, time.Second, 100 * time.Millisecond} {
			time.Sleep(d)
			hurried[i].Release()
		}
		if late.IsHeld() || !errors.Is(late.Err(), overload.ErrShed) || !patient.IsHeld() {
			t.Errorf("the late call has error %v, want ErrShed and the slot given to the next call", late.Err())
		}
	})
}

package identity

import (
	"testing"
	"time"
)

func TestPeriodEndsWhenTheClockCrossesABound(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for shift, ends := range map[time.Duration]bool{0: false, 59 * time.Minute: false, -59 * time.Minute: false, time.Hour: true, -61 * time.Minute: true} {
		var p period
		p.noteBounds(now, now.Add(-48*time.Hour), now.Add(48*time.Hour))
		p.noteBounds(now, now.Add(-time.Hour), now.Add(time.Hour))
		p.noteBounds(now, time.Time{}, now.Add(2*time.Hour))
		before := p.current(now)
		after := p.current(now.Add(shift))
		if (after != before) != ends || p.current(now.Add(shift)) != after {
			t.Errorf("after %v: the period was %d, and is %d", shift, before, after)
		}
	}
}

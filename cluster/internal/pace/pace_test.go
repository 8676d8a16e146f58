package pace

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limiter
		rate := Rate{Every: time.Second, Burst: 8}
		for _, c := range []struct {
			pause time.Duration
			want  int
		}{{0, 8}, {0, 0}, {3 * time.Second, 3}, {time.Hour, 8}} {
			time.Sleep(c.pause)
			got := 0
			for l.Allow("a", rate) {
				got++
			}
			if got != c.want || l.Allow("a", rate) || !l.Allow("b", rate) {
				t.Errorf("after %v: %d events, want %d", c.pause, got, c.want)
			}
		}
		for i := range maxKeys {
			l.Allow(fmt.Sprint(i), rate)
		}
		if len(l.recovered) != maxKeys || l.Allow("new", rate) {
			t.Errorf("got %d keys, want maxKeys and a new key refused", len(l.recovered))
		}
		if time.Sleep(time.Minute); !l.Allow("new", rate) || len(l.recovered) != 1 {
			t.Errorf("got %d keys after a minute, want 1 and a new key allowed", len(l.recovered))
		}
	})
}

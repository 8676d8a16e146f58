package sharedoutbox

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestDelayStartsWhenTheHostStoresTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := time.Now().Add(time.Hour).UTC()
		immediate := MessageOf(api.SendOptions{})
		scheduled := MessageOf(api.SendOptions{At: at.Format(time.RFC3339)})
		delayed := MessageOf(api.SendOptions{Delay: 59 * time.Minute})
		time.Sleep(time.Minute)
		if !immediate.Start().IsZero() || !scheduled.Start().Equal(at) || !delayed.Start().Equal(at) || !delayed.At.IsZero() {
			t.Errorf("got %v, %v and %v, want no time, and twice %v", immediate.Start(), scheduled.Start(), delayed.Start(), at)
		}
	})
}

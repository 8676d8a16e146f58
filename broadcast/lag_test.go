package broadcast

import (
	"errors"
	"testing"
	"testing/synctest"
)

func TestOnLagged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told int
		f := newNetwork(t).add("a", nil, Config{OnLagged: func(missed int) {
			told += missed
			panic("the worker survives this")
		}})
		for _, count := range []int{3, 4} {
			f.all.noteMissed("b", count, errors.New("lost"))
			synctest.Wait()
		}
		if dropped := f.all.Stats().Dropped; told != 7 || dropped != 7 {
			t.Errorf("OnLagged was told of %d messages, and %d were counted; want 7", told, dropped)
		}
	})
}

package mlnet

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

func TestGossipGoesToTheDeadForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ro := NewRounds(RoundsConfig{ToDead: time.Minute})
		want := func(want ...string) {
			t.Helper()
			var got []string
			for _, to := range slices.Concat(ro.pick(10)) {
				got = append(got, to.Name)
			}
			slices.Sort(got)
			if !slices.Equal(got, want) || len(ro.byKey) != len(want) {
				t.Errorf("picked %v of %d, want %v", got, len(ro.byKey), want)
			}
		}
		for _, key := range []string{"back", "dead", "left"} {
			ro.Add(&memberlist.Node{Name: key})
			ro.Retire(key, key == "left")
		}
		ro.Add(&memberlist.Node{Name: "back"})
		want("back", "dead")
		time.Sleep(time.Minute)
		want("back")
	})
}

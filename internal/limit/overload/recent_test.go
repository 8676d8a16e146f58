package overload

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestRecentListsTheLatestEpisodesThatAreNotOver(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			var r Recent
			var want []Episode
			t.Repeat(map[string]func(*rapid.T){
				"shed": func(t *rapid.T) {
					to := rapid.SampledFrom([]string{"node", "@group"}).Draw(t, "to")
					for topic := range rapid.IntRange(1, 10).Draw(t, "topics") {
						e := Episode{To: to, Topic: strconv.Itoa(topic), First: time.Now()}
						r.Add(e.To, e.Topic)
						if i := slices.IndexFunc(want, func(o Episode) bool { return o.To == e.To && o.Topic == e.Topic }); i >= 0 {
							e = want[i]
							want = slices.Delete(want, i, i+1)
						}
						e.Calls, e.Last = e.Calls+1, time.Now()
						want = append(want[max(0, len(want)-15):], e)
					}
				},
				"wait": func(*rapid.T) {
					time.Sleep(30 * time.Second)
					want = slices.DeleteFunc(want, func(e Episode) bool { return time.Since(e.Last) >= time.Minute })
				},
				"list": func(t *rapid.T) {
					if got := r.Episodes(); !slices.Equal(got, want) {
						t.Fatalf("got %v, want %v", got, want)
					}
				},
			})
		})
	})
}

package failing

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestStreaksAreBoundedAndEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		for i := range 100 {
			table.Failed("always", "no database", i%2 == 0)
			time.Sleep(time.Millisecond)
			table.Failed(fmt.Sprint("once", i), "no", false)
			table.Handled("other")
		}
		if all := table.Streaks(); len(all) != maxTopics || all[0].Failed != 50 || all[0].NotNow != 50 {
			t.Errorf("got %+v, want maxTopics streaks, the first with 50 failed and 50 deferred", all)
		}
		table.Handled("always")
		if all := table.Streaks(); all[0].Topic == "always" {
			t.Errorf("after a success: got %+v, want the streak removed", all[0])
		}
		time.Sleep(Retention + time.Second)
		if all := table.Streaks(); all != nil {
			t.Errorf("after Retention: got %+v, want none", all)
		}
	})
}

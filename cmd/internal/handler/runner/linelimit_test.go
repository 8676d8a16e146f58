package runner

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestFloodOfLinesIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []string
		l := &lineLimiter{emit: func(line string) { got = append(got, line) }}
		for range linesPerPeriod + 500 {
			l.write("noise")
		}
		time.Sleep(linePeriod)
		l.write("later")
		l.reportDropped()
		if len(got) != linesPerPeriod+3 || got[len(got)-2] != "dropped 500 lines of the command's output" || got[len(got)-1] != "later" {
			t.Errorf("got %d lines ending in %q, want the limit plus 3, with a count of 500", len(got), got[len(got)-3:])
		}
	})
}

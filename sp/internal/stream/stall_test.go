package stream

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A dueConn records its write deadline.
type dueConn struct {
	net.Conn
	due time.Time
}

func (c *dueConn) SetWriteDeadline(t time.Time) error { c.due = t; return nil }

// The writer has a deadline per step and one for all data that was queued when it blocked. Data queued later gets a
// new overall deadline.
func TestLaterDataGetsNewStallDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stall = 10 * time.Second
		c := &dueConn{}
		w := NewWriter(c, nil, 8<<20, stall, &Counters{}, func(error) {})
		queue := func(n int) { w.addLocked(n, nil, [][]byte{make([]byte, n-wire.LengthSize)}, false) }
		begun := time.Now()
		check := func(want time.Duration) {
			t.Helper()
			w.watchStallLocked()
			if got := c.due.Sub(begun); got != want {
				t.Errorf("after %v: deadline = %v, want %v", time.Since(begun), got, want)
			}
		}
		queue(2*StallStep + 100)
		check(stall)
		queue(StallStep) // not covered by the first overall deadline
		time.Sleep(9 * time.Second)
		w.advanceLocked(StallStep)
		check(9*time.Second + stall)
		time.Sleep(9 * time.Second)
		w.advanceLocked(StallStep)
		check(2 * stall) // the overall deadline
		time.Sleep(time.Second)
		w.advanceLocked(100)
		check(18*time.Second + stall) // the step that started at 18s
		time.Sleep(8 * time.Second)
		w.advanceLocked(StallStep - 100)
		check(27*time.Second + stall)
	})
}

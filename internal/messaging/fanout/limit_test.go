package fanout

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// A receiver that is not awaited may finish after the call has released its slot.
func TestLateReceiverIsMeasuredFromTheStartOfTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limit
		admit := func() *Call {
			c, err := l.Admit(context.Background(), "", "t", []string{"a", "b", "c"}, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		c := admit()
		time.Sleep(time.Millisecond)
		c.Finish("a", true)
		c.Finish("b", true)
		time.Sleep(time.Second)
		c.Finish("c", false) // hung

		c = admit()
		time.Sleep(time.Millisecond)
		c.Finish("a", true)
		c.Finish("b", false) // rejected
		if c.slot.IsHeld() {
			t.Error("the call holds its slot for a hung receiver")
		}
		c.Finish("c", true)
		if r := c.receivers[2]; r.isHung || r.pace != time.Millisecond {
			t.Errorf("got %+v, want a receiver that answers in 1ms", *r.receiver)
		}
	})
}

//go:build integration

package attack

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A listener accepts at most MaxPipes connections. One network gets at most half of the slots, and each further
// network gets a sixteenth while slots remain.
func TestConnectionSlots(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const slots = 64
	needAddresses(t)
	to := newTarget(t, targetSpec{MaxPipes: slots})
	base := to.settle()
	var in []*rawConn
	crowd := func(from string) (got int) {
		t.Helper()
		for {
			refused := to.look().Stats.Refused
			c := connect(t, to, from)
			if c.admitted(to) {
				in = append(in, c)
				got++
				continue
			}
			to.waitFor("the refusal is counted", func(st sp.Stats) bool { return st.Refused == refused+1 })
			return got
		}
	}
	if n := crowd(address(0)); n != slots/2 {
		t.Errorf("the first address got %d slots, want %d", n, slots/2)
	}
	for i := range 8 {
		if n := crowd(address(1 + i)); n != slots/16 {
			t.Errorf("address %d got %d slots, want %d", 1+i, n, slots/16)
		}
	}
	if n := crowd(address(20)); n != 0 {
		t.Errorf("%d connections over MaxPipes", n)
	}
	if st := to.look().Stats; st.Pipes != slots || st.Accepted != slots || st.Refused != 10 {
		t.Errorf("got %+v, want all slots in use and 10 refusals", st)
	}

	// Admitted connections are served, and closing one frees a slot.
	for i, c := range in {
		if !c.answered(uint32(i)) {
			t.Errorf("connection %d is not served", i)
		}
	}
	_ = in[0].Close()
	to.waitFor("one has left", func(st sp.Stats) bool { return st.Pipes == slots-1 })
	if c := connect(t, to, address(20)); !c.admitted(to) {
		t.Error("no slot is free after a connection closed")
	} else {
		in = append(in, c)
	}
	to.checkLogRate(to.look())
	for _, c := range in {
		_ = c.Close()
	}
	to.waitForBaseline(base)
}

// admitted performs the handshake and reports whether the target then answers a request.
func (c *rawConn) admitted(to *target) bool {
	c.t.Helper()
	return greet(c, to) == nil && c.answered(0)
}

// answered sends a request and reports whether there is an answer.
func (c *rawConn) answered(id uint32) bool {
	c.t.Helper()
	q := request(id, []byte("hello"))
	if _, err := c.Write(q); err != nil {
		return false
	}
	_ = c.SetReadDeadline(time.Now().Add(soon))
	_, err := io.ReadFull(c, make([]byte, len(q)))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Errorf("neither answered nor disconnected within %v", soon)
	}
	return err == nil
}

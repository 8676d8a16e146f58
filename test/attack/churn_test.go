//go:build integration

package attack

import (
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// Clients connect and disconnect at every stage of the protocol.
func TestConnectionChurnLeaksNothing(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	for _, tt := range []struct {
		name      string
		tls       bool
		strangers int
	}{
		{"plain", false, 1000},
		{"TLS", true, 500},
	} {
		t.Run(tt.name, func(t *testing.T) { churn(t, tt.tls, tt.strangers) })
	}
}

func churn(t *testing.T, tls bool, strangers int) {
	const workers = 4
	behaviors := []func(*testing.T, *target){
		func(t *testing.T, to *target) { _ = connect(t, to, address(0)).Close() },
		func(t *testing.T, to *target) { connect(t, to, address(0)).reset() },
		func(t *testing.T, to *target) { _ = connectAndGreet(t, to, address(0)).Close() },
		func(t *testing.T, to *target) { connectAndGreet(t, to, address(0)).reset() },
		func(t *testing.T, to *target) { // completes a request
			c := connectAndGreet(t, to, address(0))
			if !c.answered(1) {
				t.Error("the request got no reply")
			}
			_ = c.Close()
		},
		func(t *testing.T, to *target) { // resets without waiting for the reply
			c := connectAndGreet(t, to, address(0))
			c.send(request(1, make([]byte, 10<<10)))
			c.reset()
		},
		func(t *testing.T, to *target) { // resets in the middle of a length
			c := connectAndGreet(t, to, address(0))
			c.send(length(100)[:5])
			c.reset()
		},
		func(t *testing.T, to *target) { // resets in the middle of a body
			c := connectAndGreet(t, to, address(0))
			c.send(append(request(1, nil), append(length(500<<10), make([]byte, 200<<10)...)...))
			c.reset()
		},
		func(t *testing.T, to *target) { // half-closes in the middle of a body
			c := connectAndGreet(t, to, address(0))
			c.send(append(length(100), 1, 2, 3))
			_ = c.Conn.(interface{ CloseWrite() error }).CloseWrite()
			c.waitClosed()
			_ = c.Close()
		},
		func(t *testing.T, to *target) { // half a greeting
			c := connect(t, to, address(0))
			c.send(greeting(protoReq)[:4])
			_ = c.Close()
		},
		func(t *testing.T, to *target) { // part of a ClientHello
			c := connect(t, to, address(0))
			c.send(clientHello(t)[:100])
			c.reset()
		},
	}
	to := newTarget(t, targetSpec{TLS: tls, MaxPending: 4 * strangers, MaxPipes: 4 * strangers})
	honest := newAsker(t, to)
	for _, behavior := range behaviors {
		behavior(t, to)
	}
	to.waitFor("the warm-up connections are closed", func(st sp.Stats) bool { return st.Pipes == 1 && st.Pending == 0 })
	honest.baseline()
	base := to.settle()

	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < strangers && !t.Failed(); i += workers {
				behaviors[i%len(behaviors)](t, to)
			}
		})
	}
	wg.Wait()
	to.waitForBaseline(base)
	honest.check("during")
	st := to.look().Stats
	if st.Refused != 0 {
		t.Errorf("got %d refused connections, want 0", st.Refused)
	}
	if st.TooLarge+st.Malformed+st.Stall != 0 {
		t.Errorf("got %+v, want no TooLarge, Malformed or Stall", st)
	}
}

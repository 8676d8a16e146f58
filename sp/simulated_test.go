package sp_test

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// simulation holds the simulated host while simulate is running, and nil otherwise.
var simulation atomic.Pointer[simulatedHost]

type simulatedHost struct {
	*simnet.Process
	network *simnet.Network
}

// simulate runs test in simulated time, with quiet, listenRaw and dialTCP using a simulated network. The test must
// not be parallel.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Setenv("NOT_PARALLEL", "1") // panics in a parallel test
	defer simulation.Store(nil)
	synctest.Test(t, func(t *testing.T) {
		network := simnet.New(1)
		simulation.Store(&simulatedHost{network.Start(netip.MustParseAddr("127.0.0.1")), network})
		test(t)
	})
}

// simulated adapts simulate for t.Run.
func simulated(test func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) { simulate(t, test) }
}

func netListen(address string) (net.Listener, error) {
	if host := simulation.Load(); host != nil {
		return host.Listen(address)
	}
	return net.Listen("tcp", address)
}

func netDial(address string) (net.Conn, error) {
	if host := simulation.Load(); host != nil {
		return host.DialContext(context.Background(), address)
	}
	return net.Dial("tcp", address)
}

package netconn

import (
	"net"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// networkAPI holds the Network methods that only Parley's other packages can call.
type networkAPI struct{ n *Network }

type networkFriend = friend.Field[networkAPI]

// Listen is like Network.Listen, but each dialer waits until its connection's Answer is called.
func (a networkAPI) Listen(name string) (net.Listener, error) { return a.n.listen(name, byOwner) }

// Restrict controls access to the listeners whose names begin with prefix. Only nodes for which allows returns true may
// dial them, even in an unsecured cluster. This node then no longer applies the policy to those names, whether dialing
// or accepting. A call replaces any earlier restriction.
func (a networkAPI) Restrict(prefix string, allows func(node string) bool) {
	a.n.restriction.Store(&restriction{prefix, allows})
}

// connAPI holds the Conn methods that only Parley's other packages can call.
type connAPI struct{ c *Conn }

type connFriend = friend.Field[connAPI]

// Answer completes the peer's dial, or refuses it. The caller closes the connection in either case.
func (a connAPI) Answer(refusal error) error { return a.c.answerLate(refusal) }

// Break closes the connection so that the peer reads an error, after the bytes that were already written.
func (a connAPI) Break() { a.c.breakOff() }

// Reset is like Break, but discards unsent bytes.
func (a connAPI) Reset() { a.c.reset(net.ErrClosed) }

func (a connAPI) Socket() *nonblock.Conn {
	socket, _ := a.c.records.Conn.(*nonblock.Conn)
	return socket
}

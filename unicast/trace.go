package unicast

import (
	"fmt"

	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Trace is a [CallOption] for Send, Request and Ping. The function is called on the caller's
// goroutine as each step of the call ends, with the step's error if it failed:
//
//	connect  a connection to the node was found or made; the detail is the URL that the node advertises
//	way      it follows connect in a cluster: "direct", "call-back" or "punched", and the address in use
//	relay    in place of those two: the named relay, or home of a leaf, carries the connection
//	slot     the call got its turn among Config.InFlight
//	encode   the envelope is ready
//	reply    the message was written, and the node has answered
//	retry    the attempt failed, and the pause before the next one is over
//
// Steps repeat with retries. A call to this node itself has none. Later versions may add steps.
type Trace func(step, detail string, err error)

func (t Trace) setIn(o *callOptions) { o.trace = t }

// step reports to the call's Trace, if it has one.
func (c *callState) step(name, detail string, failure *Error) {
	switch trace := c.options.trace; {
	case trace == nil:
		// The call is not traced.
	case failure == nil:
		trace(name, detail, nil)
	default:
		trace(name, detail, failure.Err)
	}
}

// traceWay reports the connection that the call has got.
func (c *callState) traceWay(l *peer.Link) {
	way := l.Way
	if way.Via != "" {
		c.step("relay", way.Via, nil)
		return
	}
	c.step("connect", l.Endpoint.URL, nil)
	if way.Addr.IsValid() {
		c.step("way", fmt.Sprintf("%s, %s", way.Kind, way.Addr), nil)
	}
}

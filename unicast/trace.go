package unicast

import "github.com/parley-mesh/parley/codec"

// Trace is a [CallOption] for Send, Request and Ping. The function is called on the caller's
// goroutine as each step of the call ends, with the step's error if it failed:
//
//	connect  a connection to the node was found or made
//	relay    a third node carries the connection, or has forwarded the message
//	slot     the call got its turn among Config.InFlight
//	encode   the envelope is ready
//	reply    the message was written, and the node has answered
//	retry    the attempt failed, and the pause before the next one is over
//
// Steps repeat with retries. A call to this node itself has none. Later versions may add steps.
type Trace func(step, detail string, err error)

func (t Trace) setIn(o *callOptions) { o.trace = t }

// step reports to the call's Trace, if it has one.
func (c *call) step(name, detail string, failure *Error) {
	switch trace := c.options.trace; {
	case trace == nil:
	case failure == nil:
		trace(name, detail, nil)
	default:
		trace(name, detail, failure.Err)
	}
}

// statusTopic is that of package status. Its queries count as pings, so that
// watching a node does not show as traffic.
const statusTopic = "$status"

// OnNoListener sets a function that is called for each message of a node that finds no listener.
// The function must not block or keep its arguments.
// It is for Parley's own packages.
func (m *Messenger) OnNoListener(f func(from, topic string)) { m.onNoListener.Store(&f) }

func (m *Messenger) noteNoListener(env *codec.Envelope) {
	if f := m.onNoListener.Load(); f != nil && env.From != "" && !reservedTopic(env.Topic) {
		(*f)(env.From, env.Topic)
	}
}
